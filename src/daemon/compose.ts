/** Builds and wires the daemon's components, starts them in order, and stops them in reverse. */
import path from 'node:path';
import {setTimeout as sleep} from 'node:timers/promises';
import createDebug from 'debug';
import {DiscoveryLoop} from '../discovery/discovery-loop.ts';
import {InotifyReplay} from '../overlay/inotify/replay.ts';
import {describeError, HekafsError} from '../system/errors.ts';
import {cleanStale} from '../gluster/daemon.ts';
import {ClusterReadiness} from '../heal/readiness.ts';
import {ChangeCoordinator} from '../heal/reconfigure/coordinator.ts';
import {Leases} from '../store/lease/leases.ts';
import {Snapshots} from '../store/lease/snapshots.ts';
import {DirtyQueue} from '../store/mirror/dirty-queue.ts';
import {Errno} from '../system/posix/errno.ts';
import {Mirror} from '../store/mirror/mirror.ts';
import {generationDirectory, generationName, GlusterPorts} from '../heal/gluster-ports.ts';
import {isClean} from '../heal/heal-counter.ts';
import {ClusterClock} from '../store/history/clock.ts';
import {History, type HistoryOptions} from '../store/history/history.ts';
import {readFreeBytes} from '../store/history/space.ts';
import {Journal} from '../store/journal/journal.ts';
import {openLockCheckStore, type LockCheckStore} from '../heal/reconfigure/lock-check.ts';
import {Controller} from '../heal/controller.ts';
import {LocalMount} from '../heal/local-mount.ts';
import {NodeStateStore} from '../heal/node-state-store.ts';
import {ControllerState} from '../heal/controller-state.ts';
import {PeerHandler} from '../heal/reconfigure/peer-handler.ts';
import {type HealSummary, type OverlayControl, systemClock} from '../heal/ports.ts';
import {DaemonControl, type Reloader} from '../cluster/api/control-handlers.ts';
import {findLatestVersions} from '../cluster/api/history-queries.ts';
import {PageSource} from '../cluster/api/page/source.ts';
import {handleInspectRequest} from '../heal/reconfigure/inspect-bricks.ts';
import {PeerClient, createPeerPort as peerPortOf} from '../cluster/api/peer-client.ts';
import {Reporter} from '../cluster/api/reporter.ts';
import {type HttpServer, startHttpServer} from '../cluster/api/server.ts';
import {JournalCounter} from '../store/journal/journal-counter.ts';
import {KeyStore} from '../membership/keys/key-store.ts';
import {findBoundUuid} from '../cluster/identity/bound-uuid.ts';
import {archiveIdentity, isIdentityResetRequested} from '../cluster/identity/reset-identity.ts';
import {MachineService} from '../cluster/identity/service.ts';
import {Gate} from '../membership/gate.ts';
import {type Generation, type NodeUuid} from '../membership/ids.ts';
import {reasonFor} from '../membership/reasons.ts';
import {hasServer, formatLineageId, type Server, type ServerSet} from '../membership/server-set.ts';
import {type OverlayLayout} from '../overlay/handover/state-takeover.ts';
import {type OverlayHandover} from '../overlay/handover/saved-state.ts';
import {prepareOverlayMountpoint} from '../overlay/mountpoint.ts';
import {mountOverlay, type Overlay} from '../overlay/overlay.ts';
import {identifyProcess, isRunning} from '../system/posix/process-status.ts';
import {Purger} from '../repair/purge/purge.ts';
import {RevertedFileDetector} from '../repair/after-heal/reverted-files.ts';
import {createPauseHook} from '../system/util/pause-point.ts';
import {Plugins} from '../cluster/daemon-plugins.ts';
import {Recovery} from '../repair/quorum-loss/recovery.ts';
import {RollbackDetector} from '../repair/brick-health/rollback-detector.ts';
import {DirtyFlagCleaner} from '../repair/brick-health/stale-dirty-flags.ts';
import {FullDiskGuard} from '../repair/brick-health/full-disk.ts';
import {makeRepairSchedule, type RepairSchedule} from '../repair/split-brain/repair-schedule.ts';
import {FormerNameRemover} from '../repair/after-heal/former-names.ts';
import {ResurrectedFileCleaner} from '../repair/after-heal/resurrected-files.ts';
import {Scrubber} from '../repair/scrub/scrubber.ts';
import {type DaemonConfig} from './settings/config.ts';
import {createMemberLog} from '../cluster/trust/audit.ts';
import {notJoinedReason} from '../cluster/trust/context.ts';
import {TrustService} from '../cluster/trust/trust.ts';
import {pollUntil, realClock} from '../system/util/wait.ts';
import {createDiskFaultHandlers} from './disk-faults.ts';
import {chooseOwnAddress, determineNodeUuid, UuidWatcher} from './identity.ts';
import {takeInstanceLock} from './instance-lock.ts';
import {createLockListing} from '../cluster/lock-listing.ts';
import {createStderrLogger} from './log-line.ts';
import {
	createBrickReceiver,
	createInspectSender,
	createSeedDownload,
	createSeedHandlers,
} from '../cluster/seeds.ts';
import {Cleanup, stopComponents} from './shutdown.ts';
import {withReachHandler} from '../cluster/api/reach.ts';

/**
 * The state that one hekafsd hands over to the next. It is serialized, so its fields are covered by FORMAT in
 * reexec.ts.
 */
export interface DaemonHandover {
	/** The generation of the private mount, which stays mounted. */
	readonly generation: Generation;
	/** Whether the previous hekafsd was killed, possibly during a change of the server set. */
	readonly wasKilled: boolean;
	readonly overlay: OverlayHandover;
	/** The time of the handover, in ms since the Unix epoch. */
	readonly atMs: number;
	/** The last count of pending heals, if there was one. */
	readonly heals: HealSummary | undefined;
	/** The path patterns of the loaded validators. */
	readonly patterns: readonly string[];
}

/** A running daemon. */
export interface Daemon {
	/**
	 * Finishes the requests in progress, and prepares to hand the mount and its open files over to the next hekafsd.
	 * @param save Persists the handover state. If it throws, this daemon resumes serving.
	 * @returns A function that stops the remaining components; the next hekafsd may start once it resolves.
	 * @throws HekafsError HEKAFS_BUSY if a handover is not possible now; nothing has changed then.
	 */
	suspend(save: (handover: DaemonHandover) => void): Promise<() => Promise<void>>;
	/**
	 * Resolves when the overlay ends by itself, or with 'renamed' when the node's UUID changed and the daemon must
	 * restart.
	 */
	readonly closed: Promise<'unmounted' | 'aborted' | 'failed' | 'renamed'>;
	/** Stops all components and unmounts. */
	stop(): Promise<void>;
}

const debug = createDebug('hekafs:main');

const LISTEN_RETRY_MS = 1000;
/** How long a handover waits for operations in progress. New operations queue in the kernel meanwhile. */
const SUSPEND_TIMEOUT_MS = 3000;

const log = createStderrLogger(process.env);

/** Filled in late, because the overlay is mounted after every step that can fail. */
interface OverlaySlot {
	mounted: Overlay | undefined;
	/** Only with the GlusterFS backend. */
	mirror: Mirror | undefined;
	leases: Leases | undefined;
}

/** Adapts the overlay for the control loop, which exists before the overlay is mounted. */
const createOverlayControl = (slot: OverlaySlot): OverlayControl => ({
	switchTo: async (generation, {path, connection, clientPid}, heldFrom) => {
		if (slot.mounted === undefined) throw new Error('BUG: generation switch before the overlay is mounted');
		await slot.mounted.switchTo(generation, {path, connection, clientPid}, heldFrom);
	},
	hasLocks: () => slot.mounted?.stats().locked ?? false,
	idleForMs: () => slot.mounted?.idleForMs ?? 0,
	checkLocks: async () => (await slot.mounted?.ensureLocks('checked')) ?? true,
	reclaimLocks: async () => (await slot.mounted?.ensureLocks('known')) ?? true,
	detach: () => slot.mounted?.detach(),
	prepareGeneration: async () => slot.mounted?.prepareGeneration(),
	expect: wanted => slot.mounted?.expectSwitch(wanted),
	serveMirror: () => slot.mirror?.serve(),
	serveMount: () => slot.mirror?.serveMount(),
	mountRespondedMsAgo: () => slot.mounted?.mountRespondedMsAgo,
	mirrorState: () => slot.mirror?.getState() ?? {mirror: undefined, problem: undefined, complete: false},
});

/** Runs a command written to `.hekafs/control`. The writer does not wait, so errors go to the log. */
const runControlCommand = async (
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

interface Components extends ReturnType<typeof createDiskFaultHandlers> {
	readonly discovery: DiscoveryLoop;
	readonly gluster: GlusterPorts;
	readonly node: ControllerState;
	readonly loop: Controller;
	readonly peers: PeerHandler;
	readonly reporter: Reporter;
	readonly control: DaemonControl;
	readonly counter: JournalCounter;
	readonly journal: Journal;
	readonly history: History;
	readonly page: PageSource;
	readonly plugins: Plugins;
	readonly inotifyReplay: InotifyReplay;
	readonly formerNames: FormerNameRemover;
	readonly repairs: RepairSchedule;
	readonly dirtyFlagCleaner: DirtyFlagCleaner;
	readonly fullDisk: FullDiskGuard;
	readonly rollbackDetector: RollbackDetector;
	readonly scrubber: Scrubber;
	readonly purger: Purger;
	readonly revertedFiles: RevertedFileDetector;
	readonly trust: TrustService;
	readonly machine: MachineService;
	readonly client: PeerClient;
	readonly changes: ChangeCoordinator;
}

const createPageSource = (
	{pageChanges: changes, peerPort}: DaemonConfig,
	{node, reporter, journal}: Pick<Components, 'node' | 'reporter' | 'journal'>,
): PageSource => {
	const page = new PageSource({report: () => reporter.report(), probe: () => node.probe, changes, peerPort});
	journal.follow({}, line => page.addLogLine(line));
	return page;
};

const createPlugins = (
	config: DaemonConfig,
	node: ControllerState,
	slot: OverlaySlot,
	changed: () => void,
): Plugins =>
	new Plugins({...config, node, root: () => node.current?.path, overlay: () => slot.mounted, changed, log});

const createInotifyReplay = (journal: () => Journal, slot: OverlaySlot): InotifyReplay =>
	new InotifyReplay({
		overlay: () => slot.mounted,
		pollJournals: async () => journal().pollFast(),
		files: () => journal().files,
		log,
	});

const createHistory = (
	config: DaemonConfig,
	{node, discovery, counter}: Pick<Components, 'node' | 'discovery' | 'counter'>,
	slot: OverlaySlot,
	onPurges: HistoryOptions['onPurges'],
): History =>
	new History({
		node,
		onPurges,
		limits: config.history,
		clock: new ClusterClock({
			listSamples: () => discovery.listServerClocks(),
			listLeads: () => discovery.reports().map(({history}) => history?.clock?.leadMs ?? 0),
			poll: async () => discovery.pollAll(),
		}),
		stateDirectory: config.state,
		cleanly: counter.cleanly,
		isServer: () => node.state === undefined || hasServer(node.state.set, node.self),
		getLineageId: () => (node.current?.set === undefined ? undefined : formatLineageId(node.current.set)),
		readFreeBytes,
		isUp: uuid => uuid === node.self || discovery.reports().some(report => report.node.uuid === uuid),
		getHandles: () => slot.mounted?.writingHandles,
		untilDelivered: async () => slot.mounted?.untilHistoryDelivered(),
		listAnnounced:
			config.backend.kind === 'gluster' ? async () => slot.leases?.listAnnounced() ?? [] : undefined,
	});

const createGlusterPorts = (
	config: DaemonConfig,
	self: NodeUuid,
	keys: KeyStore,
	discovery: DiscoveryLoop,
	joinedPort: () => number | undefined,
): GlusterPorts =>
	new GlusterPorts({
		self,
		joinedPort,
		runDirectory: config.run,
		logDirectory: config.log,
		brickDirectory: config.brickDir,
		retiredDirectory: getRetiredDirectory(config),
		brickPort: config.brickPort,
		addressOf: peer => discovery.listAddresses(peer)[0],
		keys,
	});

/** Shared dependencies that are created before the components. */
interface Prerequisites {
	readonly stateStore: NodeStateStore;
	readonly keys: KeyStore;
	readonly slot: OverlaySlot;
	readonly reloader: Reloader;
	readonly lockCheck: LockCheckStore;
}

/** Only creates objects: nothing is started, mounted or listened on. */
const buildComponents = (
	config: DaemonConfig,
	self: NodeUuid,
	{stateStore, keys, slot, reloader, lockCheck}: Prerequisites,
): Components => {
	const backend = config.backend.kind;
	const discovery: DiscoveryLoop = new DiscoveryLoop({
		self,
		credentials: keys,
		notJoined: () => (backend === 'gluster' ? notJoinedReason({node, keys}) : undefined),
		glusterd: backend === 'gluster',
		glusterdProblem: () => machine.checkGlusterd(),
		peerPort: config.peerPort,
		glusterdDirectory: config.glusterdDir,
		filesystemId: () => node.state?.filesystemId,
		servers: (): readonly Server[] => node.state?.set.servers ?? [],
		steady: () => loop.isSteady,
		scaleInterval: intervalMs => node.scaleInterval(intervalMs, 'the cluster'),
		changing: () =>
			node.changing && node.acting === undefined ? (node.lastCoordinator ?? 'unknown') : undefined,
	});
	const gluster = createGlusterPorts(config, self, keys, discovery, () => node.state?.brick?.port);
	const client = new PeerClient({
		credentials: keys,
		listAddresses: peer => discovery.listAddresses(peer),
		port: config.peerPort,
	});
	const node: ControllerState = new ControllerState(self, {
		gate: new Gate(),
		stateStore,
		mounts: gluster,
		bricks: gluster,
		seed: createBrickReceiver(config, client, gluster, () => discovery.reports(), log),
		overlay: createOverlayControl(slot),
		peers: peerPortOf(client, self),
		log,
		lockCheck,
		isListening: () => inotifyReplay.isWatched || plugins.hasHooks,
		atStep: createPauseHook(process.env['HEKAFS_PAUSE_DIR'], log),
		...systemClock,
	});
	const machine: MachineService = new MachineService({
		node,
		keys,
		discovery,
		peers: client,
		config,
		onSuspensionChange: () => loop.requestTick(),
	});
	const members = () => discovery.members();
	const invalidateLeases = async (): Promise<void> => slot.leases?.invalidate();
	// After a failure the invalidation is repeated in the background.
	const publishRepair = async (): Promise<void> => {
		history.requestScan();
		await invalidateLeases().catch(() => undefined);
	};
	const allReady = new ClusterReadiness(node, members);
	const peers = new PeerHandler(node, () => loop.requestTick(), allReady);
	const loop: Controller = new Controller({
		node,
		clusterView: () => machine.extendView(discovery.clusterView()),
		onDecision: decision => {
			if (node.current?.set !== undefined) journal.followLineage(formatLineageId(node.current.set));
			discovery.pollIfNeeded();
			diskFaults.withdrawal.recordProbe();
			slot.mirror?.tick(decision.verdict === 'agreed', members().length + 1);
			reporter.onDecision(decision);
			page.recordHealCount(loop.heals?.pending ?? 0);
		},
		repair: async set => {
			if (loop.heals === undefined || !isClean(loop.heals)) await allReady.require(set);
			const removed = await resurrectedFiles.remove(set);
			if (removed > 0) await publishRepair();
			return removed;
		},
	});
	const diskFaults = createDiskFaultHandlers(config, {
		node,
		loop,
		discovery,
		gluster,
		client,
		stateStore,
		slot,
	});
	const counter = new JournalCounter(config.state);
	const history = createHistory(config, {node, discovery, counter}, slot, async timelines =>
		purger.purgeLateItems(timelines),
	);
	const journal: Journal = new Journal({
		node,
		counter,
		overlay: () => slot.mounted,
		onRecords: (from, records, areNew) => {
			if (from !== self) slot.mirror?.applyRemoteRecords(records, areNew);
			if (from === self) inotifyReplay.addLocalRecords(records);
			else if (areNew) inotifyReplay.addRemoteRecords(records);
			plugins.onRecords(records);
			resurrectedFiles.trackRecords(records);
			formerNames.trackRecords(records);
			reporter.publish();
		},
		onMissing: sinceMs => {
			slot.mirror?.requestFullScan();
			inotifyReplay.reportGap(sinceMs);
		},
	});
	const inotifyReplay: InotifyReplay = createInotifyReplay(() => journal, slot);
	const formerNames = new FormerNameRemover({journal, clock: realClock, log, publish: invalidateLeases});
	const resurrectedFiles = new ResurrectedFileCleaner({node, journal, formerNames});
	const plugins: Plugins = createPlugins(config, node, slot, () => reporter.publish());
	const {mountpoint} = config;
	const mirror = () => slot.mirror?.report() ?? null;
	const clocks = () => rollbackDetector.getStamps();
	const reporter: Reporter = new Reporter(
		{
			node,
			loop,
			backend,
			mountpoint,
			keyring: () => keys.keyring.digest,
			members,
			mirror,
			clocks,
			scrub: () => scrubber.state.record?.result,
			history: () => ({...history.report(), reverted: revertedFiles.report()}),
			plugins: () => plugins.report(),
		},
		() => slot.mounted,
		journal,
		() => plugins.rejected,
	);
	const page: PageSource = createPageSource(config, {node, reporter, journal});
	const changes = new ChangeCoordinator({
		node,
		controller: loop,
		discover: async () => discovery.pollAll(),
		resolveOwnAddress: async findings => config.address ?? chooseOwnAddress(self, findings),
		requireIdentical: async requester => scrubber.requireIdentical(requester),
		inspect: createInspectSender(node, gluster, client),
	});
	const rollbackDetector: RollbackDetector = new RollbackDetector({
		node,
		loop,
		changes,
		store: stateStore,
		fetchReport: async peer => client.fetchReport(peer),
	});
	const volfile = (set: ServerSet) => gluster.volfile(set);
	const all = {
		node,
		loop,
		journal,
		history,
		repairs: makeRepairSchedule(config, node, loop, gluster, {
			onRepaired: publishRepair,
			measureClockSkew: () => discovery.measureClockSkew(),
		}),
	};
	const scrubber: Scrubber = new Scrubber({
		...all,
		members,
		client,
		onRepaired: publishRepair,
		readHistory: async paths => findLatestVersions(history, paths),
		settings: config,
		mirrorDirectory: getMirrorDirectory(config),
	});
	const revertedFiles: RevertedFileDetector = new RevertedFileDetector({
		...all,
		mountpoint,
		quarantine: all.repairs.quarantine,
		listReports: () => discovery.reports(),
	});
	const purger: Purger = new Purger({
		...all,
		mountpoint,
		quarantine: all.repairs.quarantine,
		getMirror: () => slot.mirror,
		getKeyring: () => keys.keyring,
		client,
		archiveDirectories: [getRetiredDirectory(config), path.join(config.state, 'recovery')],
	});
	const control = new DaemonControl({
		...all,
		purger,
		scrubber,
		changes,
		members,
		backend,
		volfile,
		mountpoint,
		reloader,
		memberLog: createMemberLog(keys),
		invalidateLeases,
		plugins,
	});
	const trust = new TrustService({
		node,
		keys,
		discovery,
		peers: client,
		loop,
		changes,
		backend,
		suspension: () => machine.suspension,
		run: config.run,
	});
	const guards: Pick<Components, 'rollbackDetector' | 'dirtyFlagCleaner' | 'fullDisk'> = {
		rollbackDetector,
		dirtyFlagCleaner: new DirtyFlagCleaner(node, gluster.dirtyFlags),
		fullDisk: new FullDiskGuard(node),
	};
	return {
		...all,
		...guards,
		...diskFaults,
		discovery,
		gluster,
		peers,
		reporter,
		control,
		counter,
		page,
		plugins,
		inotifyReplay,
		formerNames,
		scrubber,
		purger,
		revertedFiles,
		trust,
		machine,
		client,
		changes,
	};
};

/** The directory of this node's mirror. */
const getMirrorDirectory = (config: DaemonConfig): string => path.join(config.state, 'copy');

/** The directory of archived bricks and mirrors. */
const getRetiredDirectory = (config: DaemonConfig): string => path.join(config.state, 'retired');

const createRecovery = (config: DaemonConfig, {node, loop, changes, gluster, client}: Components): Recovery =>
	new Recovery({
		node,
		loop,
		backend: config.backend.kind,
		observe: async () => changes.observe(),
		findReachableBricks: gluster.reachable,
		client,
		directories: {
			mirror: getMirrorDirectory(config),
			bricks: config.brickDir,
			retired: getRetiredDirectory(config),
			work: path.join(config.state, 'recovery'),
		},
	});

const mount = async (
	config: DaemonConfig,
	{node, loop, control, counter, plugins, formerNames, history}: Components,
	slot: OverlaySlot,
	handover: OverlayHandover | undefined,
): Promise<Overlay> =>
	mountOverlay({
		handover,
		mountpoint: config.mountpoint,
		gateBuffer: node.ports.gate.buffer,
		writeWaitMs: config.writeWaitMs,
		journalFrom: counter.start,
		deadlineMs: config.deadlineMs,
		deadlines: config.deadlines,
		workers: config.workers,
		mirrorDirectory: getMirrorDirectory(config),
		onLeaseRequest:
			config.backend.kind === 'gluster'
				? async request => slot.leases?.handle(request) ?? Errno.ENOTCONN
				: undefined,
		onLinkedWrite: config.backend.kind === 'gluster' ? async file => formerNames.checkWrite(file) : undefined,
		history: {fileLimitBytes: config.history.fileLimitBytes, record: recorded => history.record(recorded)},
		validation: plugins,
		onControl: command => void runControlCommand(command, control, log),
		// Only while the loop is steady: once it knows of the partition, it probes frequently by itself.
		onDisconnect: () => {
			if (loop.isSteady) loop.requestTick();
		},
		onProblem: log,
	});

const createLeases = ({node, journal, history}: Components, overlay: Overlay, mirror: Mirror): Leases =>
	new Leases({
		node: node.self,
		table: overlay.leases,
		gate: node.ports.gate,
		mount: () => node.current,
		mirror,
		hasUnrecordedWrites: () => overlay.recordOverdueWrites(),
		flushJournal: async () => journal.writePending(),
		history,
		onAbandoned: async periods => history.recordAbandoned(periods),
		readJournals: async () => journal.readToEnd(),
		log,
	});

const createSnapshots = (config: DaemonConfig, slot: OverlaySlot): Snapshots =>
	new Snapshots({
		mirror: () => slot.mirror,
		mirrorDirectory: getMirrorDirectory(config),
		readVersion: async () => {
			if (config.backend.kind === 'gluster' || slot.mounted === undefined) return slot.leases?.readVersion();
			// A local directory has no other writers and no announcements, so this node's count of changes is its version.
			return {id: BigInt(new DirtyQueue(slot.mounted.changed).head)};
		},
	});

/** The PID files of the GlusterFS processes that serve other nodes. */
const serverPidFiles = ({run}: DaemonConfig): readonly string[] =>
	['brick', 'shd'].map(name => path.join(run, `${name}.pid`));

/**
 * Locks the run and state directories, and cleans up after a killed daemon. Its brick keeps running, since other nodes
 * use it.
 */
const claimDirectories = async (
	config: DaemonConfig,
	handover: DaemonHandover | undefined,
): Promise<NodeStateStore> => {
	takeInstanceLock('--run', config.run);
	const stateStore = new NodeStateStore(config.state);
	takeInstanceLock('--state', config.state);
	const mountPidFile = handover && path.join(config.run, `${generationName(handover.generation)}.pid`);
	const keep = [...serverPidFiles(config), ...(mountPidFile === undefined ? [] : [mountPidFile])];
	const keepMount = handover && generationDirectory(config.run, handover.generation);
	debug('process %d, up for %d ms', process.pid, Math.round(performance.now()));
	debug('cleaned up after a killed daemon: %o', await cleanStale(config.run, {keep, keepMount}));
	// After a handover, the identity watcher restarts the daemon, which unmounts first.
	if (handover === undefined && isIdentityResetRequested(config.state)) {
		await cleanStale(config.run);
		log(
			`this machine gets a new identity; the old one is in ${await archiveIdentity(config.state, stateStore)}`,
		);
	}
	return stateStore;
};

/** Bounds how long health checks wait at startup if the private mount hangs. */
const FIRST_DECISION_TIMEOUT_MS = 5000;

/**
 * Waits for the first gate decision before requests are served. Requests can wait in the kernel indefinitely, but once
 * read, a write waits only a limited time for the write gate, which may be too short on a busy machine.
 */
const waitForFirstDecision = async ({ports}: ControllerState): Promise<void> => {
	await pollUntil(() => ports.gate.state !== 'switching', {
		intervalMs: 5,
		timeoutMs: FIRST_DECISION_TIMEOUT_MS,
	});
};

const PREVIOUS_REPLAY_POLL_MS = 50;

/**
 * Keeps the previous daemon's inotify replay process registered until it exits, so that its operations still change
 * nothing.
 */
const waitForPreviousReplay = async (overlay: Overlay, pid: number | undefined): Promise<void> => {
	const previous = pid === undefined ? undefined : identifyProcess(pid);
	if (previous === undefined || !isRunning(previous)) return;
	const unregister = overlay.registerReplayProcess(previous.pid);
	while (isRunning(previous)) await sleep(PREVIOUS_REPLAY_POLL_MS);
	unregister();
};

/** Starts the components. A local backend is ready on return; a cluster is discovered in the background. */
const startComponents = async (
	config: DaemonConfig,
	{
		node,
		loop,
		discovery,
		repairs,
		dirtyFlagCleaner,
		fullDisk,
		disks,
		rollbackDetector,
		inotifyReplay,
		scrubber,
		revertedFiles,
		trust,
		history,
		machine,
	}: Components,
	overlay: Overlay,
	handover: DaemonHandover | undefined,
): Promise<void> => {
	const {current} = node;
	if (config.backend.kind === 'gluster') {
		const previousReplay = waitForPreviousReplay(overlay, handover?.overlay.echo);
		try {
			if (current !== undefined) await node.ports.overlay.switchTo(current.generation, current, undefined);
			loop.takeOver(handover?.heals);
		} catch (error) {
			log(`cannot reuse the private mount of the previous hekafsd: ${describeError(error)}`);
			node.current = undefined;
			// Do not wait: unmounting takes seconds while clients have files open, and would delay health checks.
			void current?.end();
		}
		trust.start();
		loop.start();
		// Without a mount, the first decision has to wait for discovery.
		if (node.current !== undefined) await waitForFirstDecision(node);
		overlay.resume();
		discovery.start(async peers => {
			await machine.handleDiscovery(peers);
			void rollbackDetector.applyReports(discovery.reports());
			scrubber.state.applyReports(discovery.reports());
			history.clock.update();
			loop.onDiscovery();
			trust.handleDiscovery(peers);
		});
		repairs.start();
		dirtyFlagCleaner.start();
		fullDisk.start();
		disks.start();
		rollbackDetector.start();
		scrubber.start();
		revertedFiles.start();
		if (config.watchers) inotifyReplay.start(handover?.atMs, previousReplay);
		return;
	}
	node.current = new LocalMount(config.backend.directory);
	await overlay.switchTo(node.current.generation, {path: node.current.path});
	loop.takeOver(undefined);
	await loop.tickNow();
	await waitForFirstDecision(node);
	overlay.resume();
};

const busyError = (): HekafsError =>
	new HekafsError(
		'HEKAFS_BUSY',
		'hekafsd is busy: the server set or the mount is changing, writes are refused, or an operation is slow',
		{remedy: 'Check `hfs_config status`, and try again later.'},
	);

/**
 * Builds and starts the daemon.
 * @param onMounted Called before any request is served. Resolves when the previous daemon's sockets are free.
 * @param handover The previous daemon's state, after a reload, restart or crash.
 * @throws HekafsError if the daemon cannot start; nothing is left mounted or running then.
 */
export const startDaemon = async (
	config: DaemonConfig,
	reloader: Reloader,
	onMounted: (layout: OverlayLayout, generation: number) => Promise<void>,
	handover?: DaemonHandover,
): Promise<Daemon> => {
	await using stack = new Cleanup();
	const stateStore = await claimDirectories(config, handover);
	const self = await determineNodeUuid(config, stateStore);
	const keys = await KeyStore.open(self, config, log);
	if (handover === undefined) await prepareOverlayMountpoint(config.mountpoint);
	const slot: OverlaySlot = {mounted: undefined, mirror: undefined, leases: undefined};
	debug('node %s, %o', self, config);
	const lockCheck = openLockCheckStore(config.run, handover !== undefined);
	const components = buildComponents(config, self, {stateStore, keys, slot, reloader, lockCheck});
	const {discovery, gluster, node, loop, reporter} = components;
	stack.add(() => components.counter.undo());
	await components.scrubber.state.load();
	const listen = async (): Promise<HttpServer> => {
		const started = await startHttpServer({
			tcp: config.listen,
			socketPath: config.controlSocket,
			credentials: keys,
			onPortInUse: problem => {
				if (problem === undefined) node.problems.delete('port');
				else node.problems.set('port', reasonFor.portInUse(problem, config.listen.port));
			},
			report: () => reporter.report(),
			contacts: () => discovery.listContacts(),
			metrics: async () => reporter.metrics(),
			// Otherwise monitoring could see a closed gate for a minute.
			onStatusRequest: () => loop.resume(),
			page: names => components.page.state(names),
			peers: withReachHandler(components.peers, discovery),
			control: components.control,
			trust: components.trust,
			purger: components.purger,
			machine: components.machine,
			withdrawal: components.withdrawal,
			scrubber: components.scrubber,
			recovery: createRecovery(config, components),
			snapshots: createSnapshots(config, slot),
			bricks: {inspect: async request => handleInspectRequest(gluster.inspector, node.state, request)},
			seeds: createSeedHandlers(config, node, () => slot.mirror),
			locks: createLockListing(config, components, slot),
		});
		stack.add(async () => started[Symbol.asyncDispose]());
		return started;
	};
	// Listen before mounting, since the address may be invalid. After a handover, listen later: a request could trigger
	// a probe before the inherited mount is in use, and writes would be refused.
	let server = handover === undefined ? await listen() : undefined;
	let isStopping = false;
	const listenWithRetry = async (): Promise<void> => {
		for (let isLogged = false; server === undefined && !isStopping;) {
			try {
				server = await listen();
			} catch (error) {
				// The mount keeps working meanwhile.
				if (!isLogged) log(`cannot listen, retrying: ${describeError(error)}`);
				isLogged = true;
				await sleep(LISTEN_RETRY_MS);
			}
		}
	};
	if (handover === undefined) await components.plugins.load();
	else components.plugins.deferLoad(handover.patterns);
	stack.add(() => components.plugins.stop());
	if (handover !== undefined) {
		const set = node.state?.set;
		node.current = set && (await gluster.find(set, handover.generation, handover.wasKilled));
		// A leftover mount may belong to a different server set.
		if (node.current === undefined) await cleanStale(config.run, {keep: serverPidFiles(config)});
		// Writers wait for the first probe.
		node.ports.gate.set({...node.ports.gate.view(), state: 'switching'});
	}
	const overlay = await mount(config, components, slot, handover?.overlay);
	slot.mounted = overlay;
	if (config.backend.kind === 'gluster') {
		const options = {
			directory: getMirrorDirectory(config),
			archiveDirectory: getRetiredDirectory(config),
			limitBytes: config.mirrorLimitBytes,
			isHealed: () => node.ports.gate.isHealed,
			onProblem: log,
			downloadSeed: createSeedDownload(node, () => discovery.reports(), components.client, log),
		};
		slot.mirror = new Mirror(options, overlay, () => node);
		slot.leases = createLeases(components, overlay, slot.mirror);
	}
	stack.add(async () => overlay.unmount());
	stack.add(async () => components.inotifyReplay.stop());
	const socketsFree = onMounted(overlay.layout, handover?.generation ?? 0);
	await startComponents(config, components, overlay, handover);
	const listening = socketsFree.then(listenWithRetry);
	if (handover !== undefined) await components.plugins.load();
	components.plugins.start();
	components.journal.start();
	components.history.start();
	reporter.start();
	stack.release();
	const identity = new UuidWatcher(
		config,
		self,
		() => node.state?.brick != null || findBoundUuid(node.state, keys) !== undefined,
	);
	return {
		closed: Promise.race([overlay.closed, identity.changed]),
		suspend: async save => {
			const {current} = node;
			const canSuspend = (): boolean =>
				node.current === current && node.ports.gate.state === 'open' && !node.busy && !node.changing;
			if (current === undefined || !canSuspend()) throw busyError();
			await Promise.all([components.journal.flush(), components.history.flush()]);
			const overlayHandover = await overlay.suspend(SUSPEND_TIMEOUT_MS);
			if (overlayHandover === undefined) throw busyError();
			try {
				if (!canSuspend()) throw busyError();
				const {patterns} = components.plugins;
				save({
					generation: current.generation,
					wasKilled: false,
					overlay: overlayHandover,
					atMs: Date.now(),
					heals: loop.heals,
					patterns,
				});
			} catch (error) {
				overlay.resume(overlayHandover);
				throw error;
			}
			return async () => {
				await Promise.all([
					components.journal.stop(),
					components.history.stop(),
					server?.[Symbol.asyncDispose](),
				]);
				await slot.leases?.stop();
			};
		},
		stop: async () => {
			isStopping = true;
			await stopComponents(log, {
				'the UUID watcher': () => identity.stop(),
				'the hooks': () => components.plugins.stopHooks(),
				'inotify replay': () => components.inotifyReplay.stop(),
				'status reporting': () => reporter.stop(),
				discovery: () => discovery.stop(),
				'the keyring': () => components.trust.stop(),
				scrubs: () => components.scrubber.stop(),
				'the check for reverted files': () => components.revertedFiles.stop(),
				repairs: () => components.repairs.stop(),
				'the dirty flag cleaner': () => components.dirtyFlagCleaner.stop(),
				'the disk space monitor': () => components.fullDisk.stop(),
				'the disk monitors': () => components.disks.stop(),
				'rollback detection': () => components.rollbackDetector.stop(),
				'the control loop': () => loop.stop(),
				'the mirror': () => slot.mirror?.stop(),
				'the status': () => reporter.publish(),
				HTTP: async () => {
					await listening;
					await server?.[Symbol.asyncDispose]();
				},
				'the overlay': () => overlay.unmount(),
				'the validators': () => components.plugins.stop(),
				'the journal': () => components.journal.stop(),
				'the history': () => components.history.stop(),
				'the announcement': () => slot.leases?.stop(),
				'the private mount': () => node.current?.end(),
				'the self-heal daemon': () => gluster.stopSelfHeal(),
				'the brick': () => gluster.stop(),
				// No component tracks a mount that is still waiting for a quorum.
				'the remaining GlusterFS processes': async () => {
					await cleanStale(config.run);
				},
			});
		},
	};
};
