/** The design of hekafsd: its parts, and the events that flow between them. lifecycle.ts starts and stops them. */
import {runControlCommand, assembleCluster, type ClusterParts} from '../cluster/assemble.ts';
import {MachineService} from '../cluster/identity/service.ts';
import {DiscoveryLoop} from '../discovery/discovery-loop.ts';
import {assembleGrants, type GrantParts} from '../grants/assemble.ts';
import {listExpiries} from '../grants/records.ts';
import {assembleControlPlane, createOverlayControl} from '../heal/assemble.ts';
import {isDisconnected, isFullyConnected} from '../heal/probe.ts';
import {isSetInUse} from '../heal/cluster-view.ts';
import {type ControllerDecision} from '../heal/decide.ts';
import {type ProblemSetter} from '../heal/problems.ts';
import {reasonFor} from '../membership/reasons.ts';
import {type Member} from '../membership/report.ts';
import {VolumeMigration} from '../migrate/volume.ts';
import {InotifyReplay} from '../overlay/inotify/replay.ts';
import {assembleRepair, type RepairParts} from '../repair/assemble.ts';
import {Store} from '../store/assemble.ts';
import {getRetiredDirectory, getMirrorDirectory} from '../store/directories.ts';
import {type JournalRecord} from '../store/journal/format.ts';
import {DirectoryReader} from '../store/tree/reader.ts';
import {Errno} from '../system/posix/errno.ts';
import {GlusterPorts} from '../heal/gluster-ports.ts';
import {type LockCheckStore} from '../heal/reconfigure/lock-check.ts';
import {Controller} from '../heal/controller.ts';
import {NodeStateStore} from '../heal/node-state-store.ts';
import {ControllerState} from '../heal/controller-state.ts';
import {systemClock} from '../system/util/coalescing-clock.ts';
import {type MemberLog, type ReadLog, type Reloader} from '../cluster/api/control-handlers.ts';
import {PeerClient, createPeerPort as peerPortOf} from '../cluster/api/peer-client.ts';
import {KeyStore} from '../membership/keys/key-store.ts';
import {listSocketDescriptors} from '../system/posix/tcp-sockets.ts';
import {steadyMs} from '../system/util/steady-clock.ts';
import {createGateBuffer, Gate} from '../membership/gate.ts';
import {type NodeUuid} from '../membership/ids.ts';
import {formatLineageId, type Server} from '../membership/server-set.ts';
import {type OverlayHandover} from '../overlay/handover/saved-state.ts';
import {mountOverlay, type Overlay} from '../overlay/overlay.ts';
import {createPauseHook} from '../system/util/pause-point.ts';
import {type DaemonConfig} from './settings/config.ts';
import {notJoinedReason} from '../cluster/trust/context.ts';
import {chooseOwnAddress, determineFamily} from './identity.ts';
import {createBatches, createBrickReceiver, createInspectSender} from '../cluster/seeds.ts';
import {type Launcher} from '../system/subprocess/launcher.ts';

/** What exists before the parts are created. */
export interface Prerequisites {
	readonly settings: DaemonConfig;
	readonly self: NodeUuid;
	readonly stateStore: NodeStateStore;
	readonly keys: KeyStore;
	readonly lockCheck: LockCheckStore;
	readonly reloader: Reloader;
	readonly launcher: Pick<Launcher, 'watchForHang'>;
	readonly log: (text: string) => void;
}

/** Creates the parts from the bottom up, and connects them. Creating them starts, mounts and listens on nothing. */
export class Components {
	/** Polls the other nodes. */
	readonly discovery: DiscoveryLoop;
	/** Runs the brick, the self-heal daemon and the private mounts. */
	readonly gluster: GlusterPorts;
	/** The state that all parts share: the server set, the private mount in use, and the gate. */
	readonly node: ControllerState;
	/** The control loop, which probes the mount and sets the gate. */
	readonly loop: Controller;
	readonly store: Store;
	readonly migration: VolumeMigration;
	readonly repair: RepairParts;
	readonly cluster: ClusterParts;
	readonly grants: GrantParts;
	readonly inotifyReplay: InotifyReplay;
	/** Suspends a machine that was cloned or moved. The first decision of the control loop depends on it. */
	readonly #machine: MachineService;
	readonly #given: Prerequisites;
	readonly #setCallsProblem: ProblemSetter;
	/** Set late, because the overlay is mounted after every step that can fail. */
	#overlay: Overlay | undefined;

	constructor(given: Prerequisites) {
		const {settings, self, stateStore, keys, lockCheck, log} = (this.#given = given);
		const getOverlay = (): Overlay | undefined => this.#overlay;
		const discovery = (this.discovery = this.#createDiscovery());
		const gluster = (this.gluster = this.#createGluster());
		const client = new PeerClient({
			credentials: keys,
			listAddresses: peer => discovery.listAddresses(peer),
			port: settings.peerPort,
		});
		const node = (this.node = new ControllerState(self, {
			gate: new Gate(createGateBuffer(), steadyMs, listSocketDescriptors),
			stateStore,
			mounts: gluster,
			bricks: gluster,
			seed: createBrickReceiver(settings, client, gluster, () => discovery.reports(), log),
			overlay: createOverlayControl(getOverlay, () => this.store.mirror),
			peers: peerPortOf(client, self),
			log,
			lockCheck,
			hasOtherUsers: () =>
				this.inotifyReplay.isWatched ||
				this.cluster.plugins.hooks.all.length > 0 ||
				this.grants.followers.hub.hasFeeds ||
				this.store.transactions.isBusy,
			atStep: createPauseHook(process.env['HEKAFS_PAUSE_DIR'], log),
			...systemClock,
		}));
		this.#setCallsProblem = node.problems.claim('calls');
		this.#machine = new MachineService({
			family: gluster.family,
			node,
			keys,
			discovery,
			peers: client,
			config: settings,
			onSuspensionChange: () => this.loop.requestTick(),
		});
		const controlPlane = assembleControlPlane({
			node,
			members: () => discovery.members(),
			discover: async () => discovery.pollAll(),
			clusterView: () => this.#machine.extendView(discovery.clusterView()),
			writeQuorum: settings.writeQuorum,
			onDecision: decision => this.#onDecision(decision),
			completeHeal: async set => this.repair.newNames.heal(set),
			afterHeal: async set => this.repair.afterHeal(set),
			resolveWithout: async server => this.repair.repairs.resolveWithout(server),
			requireIdentical: async requester => this.repair.scrubber.requireIdentical(requester),
			resolveOwnAddress: async findings => settings.address ?? chooseOwnAddress(self, findings),
			inspect: createInspectSender(node, gluster, client),
		});
		this.loop = controlPlane.loop;
		const store = (this.store = new Store({
			settings,
			node,
			discovery,
			members: {
				listOthers: () =>
					[...new Set(keys.keyring.validKeys.map(key => key.node))].filter(uuid => uuid !== self),
				isDown: peer => discovery.members().some(({uuid, answers}) => uuid === peer && answers === false),
				getDigest: () => keys.keyring.digest,
			},
			batches: createBatches(node, client),
			sendQuiesce: async (peer, request, timeoutMs) =>
				client.poll(peer, '/v1/peer/quiesce', request, timeoutMs),
			sendRecall: async (peer, request, timeoutMs) =>
				client.poll(peer, '/v1/peer/recall', request, timeoutMs),
			transport: {
				sendHint: async (peer, hint, timeoutMs) => client.poll(peer, '/v1/peer/hint', hint, timeoutMs),
				askCounter: async (peer, position, timeoutMs) =>
					client.poll(peer, '/v1/peer/counter', position, timeoutMs),
			},
			hasWatchers: () => this.inotifyReplay.isWatched,
			onUnseenRecords: records => {
				this.inotifyReplay.addRemoteRecords(records);
				this.#overlay?.openFiles.addRecords(records);
			},
			onRecords: (...event) => this.#onRecords(...event),
			onMissing: sinceMs => {
				this.inotifyReplay.reportGap(sinceMs);
				this.#overlay?.openFiles.addAll({mayLackWrites: true});
			},
			onPurges: async timelines => this.repair.purger.purgeLateItems(timelines),
			untilImported: async () => this.migration.settle(),
		}));
		this.migration = new VolumeMigration({node, history: store.history});
		this.inotifyReplay = new InotifyReplay({
			tasks: node.tasks,
			overlay: getOverlay,
			pollJournals: async () =>
				(store.journal.isCaughtUp && !store.changes.lacksHints) || store.journal.pollFast(),
			files: () => store.journal.files,
			tree: () => node.current && new DirectoryReader(node.current.backingFor('journal')),
			log,
		});
		const lower = {...given, ...controlPlane, discovery, gluster, client, node, store};
		this.repair = assembleRepair({
			...lower,
			purgeFollowers: async path =>
				this.grants.followers.known.listUnpurged(path, () => this.grants.fleet.listAbsent(path)),
		});
		const grantLog: MemberLog & ReadLog = {
			lines: () => this.grants.auditLog.lines(),
			follow: onLine => this.grants.auditLog.follow(onLine),
			openCursor: () => this.grants.reads.openCursor(),
		};
		const upper = {
			...lower,
			machine: this.#machine,
			repair: this.repair,
			getOverlay,
			grantLog,
			listGrantExpiries: () => listExpiries(this.grants.registry.entries, Date.now()),
			countMachines: () => this.grants.fleet.counts,
			getFollowers: () => this.grants.followers,
		};
		this.cluster = assembleCluster(upper);
		this.grants = assembleGrants({...upper, cluster: this.cluster});
	}

	/**
	 * Mounts the data plane, and connects the requests of its worker threads to the other parts.
	 * @throws As `mountOverlay`.
	 */
	async mount(handover: OverlayHandover | undefined): Promise<Overlay> {
		const {settings, launcher, log} = this.#given;
		const {node, loop, store, repair, cluster} = this;
		const isCluster = settings.backend.kind === 'gluster';
		this.#overlay = await mountOverlay({
			tasks: node.tasks,
			handover,
			mountpoint: settings.mountpoint,
			gateBuffer: node.ports.gate.buffer,
			writeWaitMs: settings.writeWaitMs,
			journalFrom: store.counter.start,
			deadlineMs: settings.deadlineMs,
			deadlines: settings.deadlines,
			workers: settings.workers,
			mirrorDirectory: getMirrorDirectory(settings.state),
			onLeaseRequest: isCluster
				? async request => store.leases?.handle(request) ?? Errno.ENOTCONN
				: undefined,
			onSeenRequest: isCluster ? async request => store.mirror?.handleSeen(request) ?? 0 : undefined,
			onLinkedWrite: isCluster ? async file => repair.formerNames.checkWrite(file) : undefined,
			flushJournal: isCluster ? async () => store.journal.flushForRequest() : undefined,
			findInode: isCluster ? async ino => store.inodeFinder.find(ino) : undefined,
			history: {
				fileLimitBytes: settings.history.fileLimitBytes,
				record: recorded => store.history.record(recorded),
			},
			validation: cluster.plugins.validation,
			onControl: command => void runControlCommand(command, cluster.control, log),
			// Only while the loop is steady: once it knows of the partition, it probes frequently by itself.
			onDisconnect: () => {
				if (loop.isSteady) loop.requestTick();
			},
			onLockConfirmation: () => launcher.watchForHang(),
			onProblem: log,
		});
		store.attach(this.#overlay, {
			listings: repair.scrubber,
			onDifference: path => this.#overlay?.openFiles.addDifference(path),
		});
		return this.#overlay;
	}

	/** A round of polls has ended. See `DiscoveryLoop.start`. */
	async onDiscovery(peers: readonly Member[] | null): Promise<void> {
		this.cluster.peerValidators.handleDiscovery();
		await this.#machine.handleDiscovery(peers);
		this.repair.applyReports(this.discovery.reports());
		this.store.history.clock.update();
		this.loop.onDiscovery();
		this.cluster.trust.handleDiscovery(peers);
	}

	/** The control loop has set the gate. */
	#onDecision(decision: ControllerDecision): void {
		const {node, loop, discovery, store, repair, cluster} = this;
		const set = node.current?.set;
		if (set !== undefined) store.journal.followLineage(formatLineageId(set));
		discovery.pollIfNeeded();
		repair.trackDecision(decision);
		const isConnected = set !== undefined && isFullyConnected(node.probe, set);
		store.mirror?.tick(decision.verdict === 'agreed', discovery.members().length + 1, isConnected);
		cluster.reporter.onDecision(decision);
		cluster.page.recordTick(decision.health, loop.heals?.pending ?? 0);
		this.#checkCalls();
	}

	/** Reports calls that fail to the admin, and calls that hang to the config servers (invariant P21). */
	#checkCalls(): void {
		const {node, cluster} = this;
		const {recentFailure, longestRunningMs = 0} = this.#overlay?.stats() ?? {};
		this.#setCallsProblem(recentFailure === undefined ? undefined : reasonFor.callsFailing(recentFailure));
		cluster.trust.reportIfBlocked(Math.max(longestRunningMs, node.current?.longestRunningMs?.() ?? 0));
	}

	/** A node's records are in its journal. See `JournalOptions.onRecords`. */
	#onRecords(from: NodeUuid, records: readonly JournalRecord[], areNew: boolean): void {
		if (from === this.node.self)
			this.inotifyReplay.addLocalRecords(records.filter(({transaction}) => transaction === undefined));
		this.repair.trackRecords(records);
		if (areNew || from === this.node.self) this.repair.newNames.trackRecords(from, records);
		this.cluster.reporter.publish();
	}

	#createDiscovery(): DiscoveryLoop {
		const {settings, self, keys} = this.#given;
		const backend = settings.backend.kind;
		return new DiscoveryLoop({
			self,
			credentials: keys,
			now: systemClock.now,
			notJoined: () => (backend === 'gluster' ? notJoinedReason({node: this.node, keys}) : undefined),
			glusterd: backend === 'gluster',
			glusterdProblem: () => this.#machine.checkGlusterd(),
			peerPort: settings.peerPort,
			glusterdDirectory: settings.glusterdDir,
			stateDirectory: settings.state,
			filesystemId: () => this.node.state?.filesystemId,
			servers: (): readonly Server[] => this.node.state?.set.servers ?? [],
			mayStart: answers => isSetInUse(this.node.state?.set, self, answers),
			steady: () => this.loop.isSteady,
			scaleInterval: intervalMs => this.node.scaleInterval(intervalMs, 'the cluster'),
			changing: () =>
				this.node.changing && this.node.coordination.acting === undefined
					? (this.node.coordination.lastCoordinator ?? 'unknown')
					: undefined,
		});
	}

	#createGluster(): GlusterPorts {
		const {settings, self, keys} = this.#given;
		return new GlusterPorts({
			self,
			joinedPort: () => this.node.state?.brick?.port,
			runDirectory: settings.run,
			logDirectory: settings.log,
			brickDirectory: settings.brickDir,
			retiredDirectory: getRetiredDirectory(settings.state),
			brickPort: settings.brickPort,
			family: determineFamily(settings),
			addressOf: peer => this.discovery.listAddresses(peer)[0],
			isDisconnected: server => isDisconnected(this.node.probe, server),
			keys,
		});
	}
}
