/** Assembles the services that other nodes and the admin use, and binds them to the endpoints. */
import {PeerValidatorStore} from '../discovery/peer-validator-store.ts';
import {type StatusReport} from '../membership/report.ts';
import {type Server} from '../membership/server-set.ts';
import {type RepairParts, type RepairDependencies} from '../repair/assemble.ts';
import {describeError} from '../system/errors.ts';
import {DaemonControl, type MemberLog, type ReadLog, type Reloader} from './api/control-handlers.ts';
import {PageSource} from './api/page/source.ts';
import {handleInspectRequest} from '../heal/reconfigure/inspect-bricks.ts';
import {PeerClient} from './api/peer-client.ts';
import {Reporter} from './api/reporter.ts';
import {type RouteHandlers} from './api/routes.ts';
import {createHookReporter, type KnownFollowers} from '../delivery/rollout/hook-reports.ts';
import {MachineService} from './identity/service.ts';
import {times} from '../system/times.ts';
import {TaskEvent} from '../system/util/tasks.ts';
import {type Overlay} from '../overlay/overlay.ts';
import {type TurnPeers} from '../delivery/rollout/hook-turn.ts';
import {type Plugins} from '../delivery/plugin-service.ts';
import {createPlugins, type PluginSettings} from './daemon-plugins.ts';
import {createMemberLog, listFormerMembers} from './trust/audit.ts';
import {TokenLedger} from './trust/token-ledger.ts';
import {createMemberQueries} from './member-queries.ts';
import {TrustService} from './trust/trust.ts';
import {createLockListing} from './lock-listing.ts';
import {listClusterHooks} from '../delivery/rollout/cluster-hooks.ts';
import {testLinks} from './node-links.ts';
import {trackOffNodes} from './off-nodes.ts';
import {createSeedHandlers} from './seeds.ts';
import {handleConnectBack, handleReachRequest} from './api/reach.ts';
import {ValidatorExchange} from './validator-exchange.ts';

/** Dependencies of `assembleCluster`. */
export interface ClusterDependencies extends Omit<
	RepairDependencies,
	'settings' | 'client' | 'purgeFollowers'
> {
	readonly settings: PluginSettings & {
		readonly peerPort: number;
		readonly brickDir: string;
	};
	readonly client: PeerClient;
	readonly machine: MachineService;
	readonly repair: RepairParts;
	readonly reloader: Reloader;
	readonly grantLog: MemberLog & ReadLog;
	readonly listGrantExpiries: () => StatusReport['grantExpiries'];
	readonly countMachines: () => StatusReport['fleet'];
	/** Call it only after the assembly. */
	readonly getFollowers: () => {
		readonly known: KnownFollowers;
		readonly turns: Required<Pick<TurnPeers, 'relay' | 'wakeOthers'>>;
	};
	/** Returns undefined until the overlay is mounted. */
	readonly getOverlay: () => Overlay | undefined;
}

const createReporter = (
	{
		listGrantExpiries,
		countMachines,
		settings,
		node,
		loop,
		keys,
		discovery,
		store,
		repair,
		getOverlay,
	}: ClusterDependencies,
	plugins: Plugins,
): Reporter =>
	new Reporter(
		{
			node,
			loop,
			backend: settings.backend.kind,
			mountpoint: settings.mountpoint,
			details: () => ({
				keyring: keys.keyring.digest,
				members: discovery.members(),
				mirror: store.mirror?.report() ?? null,
				clocks: repair.rollbackDetector.getStamps(),
				scrub: repair.scrubber.state.record?.result,
				history: {...store.history.report(), reverted: repair.revertedFiles.report()},
				backupAsOf: store.lastBackup.asOf,
				formerMembers: listFormerMembers(keys.keyring),
				grantExpiries: listGrantExpiries(),
				fleet: countMachines(),
				writers: store.journal.busyWriters.list(),
				plugins: plugins.report(),
			}),
		},
		getOverlay,
		store.journal,
		() => plugins.validation.rejected,
	);

/** Creates the services. Nothing is started or listened on. */
export const assembleCluster = (dependencies: ClusterDependencies) => {
	const {settings, node, loop, changes, keys, gluster, discovery, store, repair, machine, getOverlay} =
		dependencies;
	const {journal, history, snapshots, invalidateLeases} = store;
	const {mountpoint, run, peerPort} = settings;
	const shared = {
		node,
		loop,
		changes,
		keys,
		discovery,
		peers: dependencies.client,
		backend: settings.backend.kind,
	};
	const trust = new TrustService({
		...shared,
		run,
		tokens: new TokenLedger(settings.state),
		copies: {...settings, releaseMirror: store.releaseMirror},
		suspension: () => machine.suspension,
	});
	const isBound = settings.backend.kind === 'gluster' && settings.validatorFailure === 'refuse';
	const peerValidators: ValidatorExchange = new ValidatorExchange({
		store: isBound ? new PeerValidatorStore(settings.state) : undefined,
		discovery,
		isMember: uuid => keys.keyring.findValidKeys(uuid).length > 0,
		listLocal: () => plugins.validation.validators.all,
		notify: async peer => dependencies.client.sendOnce(peer, '/v1/peer/validators', {}, times.lostHostMs),
		changed: () => plugins.publishPatterns(),
	});
	const listMembers = trackOffNodes(discovery, {
		now: node.ports.now,
		hasQuorum: () => node.ports.gate.view().state === 'open',
		changed: node.gateChanged,
	});
	const pluginsChanged = new TaskEvent();
	const plugins: Plugins = createPlugins({
		...settings,
		peerValidators,
		validatorsChanged: () => peerValidators.handleLocalChange(),
		node,
		source: store.changes.tree,
		peers: {
			self: node.self,
			list() {
				const members = listMembers().filter(({joined}) => joined !== false);
				// The servers are known even if glusterd has been down since the start.
				const isUnlisted = ({uuid}: Server): boolean =>
					uuid !== node.self && !members.some(each => each.uuid === uuid);
				return [...members, ...(node.state?.set.servers ?? []).filter(isUnlisted)];
			},
			ask: async (peer, hook, claim) =>
				(await dependencies.client.poll(peer, '/v1/peer/hook-turn', {hook, claim}, times.turnRequestMs))
					.state,
			relay: async (...request) => dependencies.getFollowers().turns.relay(...request),
			wakeOthers: hook => dependencies.getFollowers().turns.wakeOthers(hook),
			testLinks: async () => testLinks(node, discovery, dependencies.client, peerPort),
		},
		nameNode: peer => discovery.members().find(({uuid}) => uuid === peer)?.addresses[0] ?? peer,
		root: () => node.current?.path,
		overlay: getOverlay,
		changed() {
			reporter.publish();
			pluginsChanged.emit();
		},
		log: node.ports.log,
	});
	store.changes.tree.onCommit(commit => plugins.hooks.addCommit(commit));
	const reporter = createReporter(dependencies, plugins);
	const report = (): StatusReport => reporter.report();
	const page = new PageSource({report, probe: () => node.probe, peerPort});
	journal.follow({}, line => page.addLogLine(line));
	const control = new DaemonControl({
		...shared,
		...repair,
		journal,
		history,
		invalidateLeases,
		plugins: plugins.validation,
		mountpoint,
		transactions: store.transactions,
		reloader: dependencies.reloader,
		requireLocks: async pid => getOverlay()?.requireLocks(pid),
		members: () => discovery.members(),
		volfile: set => gluster.volfile(set),
		memberLogs: [createMemberLog(keys), dependencies.grantLog],
		readLog: dependencies.grantLog,
	});
	const followers: KnownFollowers = {
		list: async (...request) => dependencies.getFollowers().known.list(...request),
		hasExpired: id => dependencies.getFollowers().known.hasExpired(id),
		mayBeFailingOver: path => dependencies.getFollowers().known.mayBeFailingOver(path),
	};
	const handlers: Omit<RouteHandlers, 'grants' | 'followers' | 'fleet'> = {
		...repair,
		control,
		trust,
		machine,
		snapshots,
		recordBackup: async asOf => store.lastBackup.record(asOf),
		readCoverage: store.readCoverage,
		quiescer: store.quiescer,
		hints: store.changes.hints,
		recall: store.recall,
		memberQueries: createMemberQueries(report, () => discovery.reports(), dependencies.client, followers),
		deployments: createHookReporter(
			node.self,
			listMembers,
			dependencies.client.pooled,
			plugins.hooks,
			node.ports,
			followers,
		),
		report,
		peerValidators,
		clusterHooks: {list: async () => listClusterHooks(report(), discovery, dependencies.client)},
		contacts: () => discovery.listContacts(),
		metrics: async () => reporter.metrics(),
		// Otherwise monitoring could see a closed gate for a minute.
		onStatusRequest: () => loop.resume(),
		page: () => page.state(),
		peers: dependencies.peers,
		reach: {
			handle: async request => handleReachRequest(request, discovery),
			connectBack: async request => handleConnectBack(request, discovery),
		},
		replica: loop.quorum.replica,
		links: loop.links,
		bricks: {inspect: async request => handleInspectRequest(gluster.inspector, node.state, request)},
		seeds: createSeedHandlers(settings, node, store.batches),
		locks: createLockListing(settings, dependencies, getOverlay),
	};
	return {trust, plugins, pluginsChanged, peerValidators, reporter, page, control, handlers};
};

export type ClusterParts = ReturnType<typeof assembleCluster>;

/** Runs a command written to `.hekafs/control`. The writer does not wait, so errors go to the log. */
export const runControlCommand = async (
	command: string,
	control: DaemonControl,
	log: (text: string) => void,
): Promise<void> => {
	const context = {signal: new AbortController().signal, progress: () => undefined, line: () => undefined};
	try {
		if (command === 'verify') await control.verify(context);
		else if (command === 'heal') await control.heal({keep: undefined}, context);
		else if (command === 'remount') await control.remount(context);
		else log(`unknown command in .hekafs/control: ${JSON.stringify(command)}`);
	} catch (error) {
		log(`${command}: ${describeError(error)}`);
	}
};
