/** Builds and wires the daemon's components, starts them in order, and stops them in reverse. */
import path from 'node:path';
import {setTimeout as sleep} from 'node:timers/promises';
import createDebug from 'debug';
import {DiscoveryLoop} from '../discovery/discovery-loop.ts';
import {withReach} from '../doctor/observe-network.ts';
import {Echo} from '../inotify/replay.ts';
import {describeError, HekafsError} from '../errors.ts';
import {cleanStale} from '../gluster/daemon.ts';
import {AllReady} from '../heal/readiness.ts';
import {Changes} from '../heal/reconfigure/coordinator.ts';
import {KeptCopies} from '../mirror/mirror.ts';
import {generationDirectory, generationName, GlusterPorts} from '../heal/gluster-ports.ts';
import {isClean} from '../heal/heal-counter.ts';
import {Journal} from '../journal/journal.ts';
import {keptLockCheck, type KeptLockCheck} from '../heal/reconfigure/lock-check.ts';
import {Loop} from '../heal/controller.ts';
import {LocalMount} from '../heal/local-mount.ts';
import {NodeStateStore} from '../heal/node-state-store.ts';
import {Node} from '../heal/controller-state.ts';
import {PeerHandler} from '../heal/reconfigure/peer-handler.ts';
import {type Heals, type OverlayControl, systemClock} from '../heal/ports.ts';
import {DaemonControl, type Renewing} from '../http/control-handlers.ts';
import {PageSource} from '../http/page/source.ts';
import {PeerClient, peerPort as peerPortOf} from '../http/peer-client.ts';
import {Reporter} from '../http/reporter.ts';
import {type HttpServer, startHttpServer} from '../http/server.ts';
import {JournalCounter} from '../journal/journal-counter.ts';
import {KeyStore} from '../keys/key-store.ts';
import {Gate} from '../membership/gate.ts';
import {type Generation, type NodeUuid} from '../membership/ids.ts';
import {reasonFor} from '../membership/reasons.ts';
import {type Server, type ServerSet} from '../membership/server-set.ts';
import {type OverlayPlaces} from '../overlay/handover/recovered-state.ts';
import {type LeftOverlay} from '../overlay/handover/saved-state.ts';
import {prepareOverlayMountpoint} from '../overlay/mountpoint.ts';
import {mountOverlay, type Overlay} from '../overlay/overlay.ts';
import {identityOf, isRunning} from '../posix/process-status.ts';
import {pausePoint} from '../util/pause-point.ts';
import {Plugins} from '../plugins/daemon-plugins.ts';
import {BrickAges} from '../repair/rollback-detector.ts';
import {DeadChanges} from '../repair/stale-dirty-flags.ts';
import {FullDisk} from '../repair/full-disk.ts';
import {makeRepairSchedule, type RepairSchedule} from '../repair/repair-schedule.ts';
import {ReturnedFiles} from '../repair/resurrected-files.ts';
import {type DaemonConfig} from '../settings/config.ts';
import {memberLogOf} from '../trust/audit.ts';
import {notJoinedReason} from '../trust/context.ts';
import {Trust} from '../trust/trust.ts';
import {addressOfSelf, identify, IdentityWatch} from './identity.ts';
import {takeInstanceLock} from './instance-lock.ts';
import {lockListingOf} from './lock-listing.ts';
import {logToStderr} from './log-line.ts';
import {Cleanup, stopParts} from './shutdown.ts';

/**
 * The state that one hekafsd hands over to the next. It is serialized, so its fields are covered by FORMAT in
 * reexec.ts.
 */
export interface Left {
	/** The generation of the private mount, which stays mounted. */
	readonly generation: Generation;
	/** Whether the previous hekafsd was killed, possibly during a change of the server set. */
	readonly wasKilled: boolean;
	readonly overlay: LeftOverlay;
	/** The time of the handover, in ms since the Unix epoch. */
	readonly atMs: number;
	/** The last heal count, if there was one. */
	readonly heals: Heals | undefined;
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
	leave(note: (left: Left) => void): Promise<() => Promise<void>>;
	/**
	 * Resolves when the overlay ends by itself, or with 'renamed' when the node's UUID changed and the daemon must
	 * restart.
	 */
	readonly closed: Promise<'unmounted' | 'aborted' | 'failed' | 'renamed'>;
	/** Stops all components and unmounts. */
	stop(): Promise<void>;
}

const debug = createDebug('hekafs:main');

const LISTEN_AGAIN_MS = 1000;
/** How long a handover waits for operations in progress. New operations queue in the kernel meanwhile. */
const LEAVE_LIMIT_MS = 3000;

const log = logToStderr(process.env);

/** Filled in late, because the overlay is mounted after every step that can fail. */
interface OverlaySlot {
	mounted: Overlay | undefined;
	/** Only with the GlusterFS backend. */
	copies: KeptCopies | undefined;
}

/** Adapts the overlay for the control loop, which exists before the overlay is mounted. */
const overlayControl = (slot: OverlaySlot): OverlayControl => ({
	switchTo: async (generation, {path, connection, clientPid}, heldFrom) => {
		if (slot.mounted === undefined) throw new Error('BUG: generation switch before the overlay is mounted');
		await slot.mounted.switchTo(generation, {path, connection, clientPid}, heldFrom);
	},
	hasLocks: () => slot.mounted?.stats().locked ?? false,
	idleForMs: () => slot.mounted?.idleForMs ?? 0,
	checkLocks: async () => (await slot.mounted?.haveLocks('checked')) ?? true,
	keepLocks: async () => (await slot.mounted?.haveLocks('known')) ?? true,
	detach: () => slot.mounted?.detach(),
	makeReady: async () => slot.mounted?.makeReady(),
	expect: wanted => slot.mounted?.expect(wanted),
	serveCopy: () => slot.copies?.serve(),
	serveMount: () => slot.copies?.serveMount(),
	mountAnsweredMsAgo: () => slot.mounted?.mountAnsweredMsAgo,
	copies: () => slot.copies?.seen() ?? {copy: undefined, problem: undefined, complete: false},
});

/** Runs a command written to `.hekafs/control`. The writer does not wait, so errors go to the log. */
const obey = async (word: string, control: DaemonControl, log: (text: string) => void): Promise<void> => {
	const context = {signal: new AbortController().signal, progress: () => undefined, line: () => undefined};
	try {
		if (word === 'verify') await control.verify(context);
		else if (word === 'heal') await control.heal({keep: undefined}, context);
		else if (word === 'remount') await control.remount(context);
		else log(`unknown command in .hekafs/control: ${JSON.stringify(word)}`);
	} catch (error) {
		log(`${word}: ${describeError(error)}`);
	}
};

interface Parts {
	readonly discovery: DiscoveryLoop;
	readonly gluster: GlusterPorts;
	readonly node: Node;
	readonly loop: Loop;
	readonly peers: PeerHandler;
	readonly reporter: Reporter;
	readonly control: DaemonControl;
	readonly counter: JournalCounter;
	readonly journal: Journal;
	readonly page: PageSource;
	readonly plugins: Plugins;
	readonly echo: Echo;
	readonly repairs: RepairSchedule;
	readonly deadChanges: DeadChanges;
	readonly fullDisk: FullDisk;
	readonly brickAges: BrickAges;
	readonly trust: Trust;
	readonly client: PeerClient;
}

const pageSource = (
	{pageChanges: changes, peerPort}: DaemonConfig,
	{node, reporter, journal}: Pick<Parts, 'node' | 'reporter' | 'journal'>,
): PageSource => {
	const page = new PageSource({report: () => reporter.report(), look: () => node.look, changes, peerPort});
	journal.follow({}, line => page.learn(line));
	return page;
};

const pluginsOf = (config: DaemonConfig, node: Node, slot: OverlaySlot, changed: () => void): Plugins =>
	new Plugins({...config, node, root: () => node.current?.path, overlay: () => slot.mounted, changed, log});

const echoOf = (config: DaemonConfig, journal: () => Journal, slot: OverlaySlot): Echo =>
	new Echo({
		overlay: () => slot.mounted,
		listen: async () => journal().listen(),
		files: () => journal().files,
		keptMs: Math.max(config.attrTimeoutMs, config.entryTimeoutMs),
		log,
	});

const glusterOf = (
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
		retiredDirectory: path.join(config.state, 'retired'),
		brickPort: config.brickPort,
		addressOf: peer => discovery.addressesOf(peer)[0],
		keys,
	});

/** Shared dependencies that are created before the components. */
interface Prerequisites {
	readonly stateStore: NodeStateStore;
	readonly keys: KeyStore;
	readonly slot: OverlaySlot;
	readonly renewal: Renewing;
	readonly lockCheck: KeptLockCheck;
}

/** Only creates objects: nothing is started, mounted or listened on. */
const build = (
	config: DaemonConfig,
	self: NodeUuid,
	{stateStore, keys, slot, renewal, lockCheck}: Prerequisites,
): Parts => {
	const backend = config.backend.kind;
	const discovery: DiscoveryLoop = new DiscoveryLoop({
		self,
		credentials: keys,
		notJoined: () => (backend === 'gluster' ? notJoinedReason({node, keys}) : undefined),
		glusterd: backend === 'gluster',
		peerPort: config.peerPort,
		glusterdDirectory: config.glusterdDir,
		filesystemId: () => node.state?.filesystemId,
		servers: (): readonly Server[] => node.state?.set.servers ?? [],
		quiet: () => loop.isCalm,
		paceOf: everyMs => node.paceOf(everyMs, 'the cluster'),
		changing: () => (node.changing && node.acting === undefined ? (node.heardFrom ?? 'unknown') : undefined),
	});
	const gluster = glusterOf(config, self, keys, discovery, () => node.state?.brick?.port);
	const client = new PeerClient({
		credentials: keys,
		addressesOf: peer => discovery.addressesOf(peer),
		port: config.peerPort,
	});
	const node: Node = new Node(self, {
		gate: new Gate(),
		stateStore,
		mounts: gluster,
		bricks: gluster,
		overlay: overlayControl(slot),
		peers: peerPortOf(client, self),
		log,
		lockCheck,
		isListening: () => echo.isWatched || plugins.hasHooks,
		atStep: pausePoint(process.env['HEKAFS_PAUSE_DIR'], log),
		...systemClock,
	});
	const members = () => discovery.members();
	const allReady = new AllReady(node, members);
	const peers = new PeerHandler(node, () => loop.nudge(), allReady);
	const loop: Loop = new Loop({
		node,
		knowledge: () => discovery.knowledge(),
		afterTurn: decision => {
			discovery.hasten();
			slot.copies?.turn(decision.verdict === 'agreed', members().length + 1);
			reporter.decided(decision);
			page.counted(loop.heals?.pending ?? 0);
		},
		mend: async set => {
			if (loop.heals === undefined || !isClean(loop.heals)) await allReady.require(set);
			return returned.remove(set);
		},
	});
	const counter = new JournalCounter(config.state);
	const journal: Journal = new Journal({
		node,
		counter,
		overlay: () => slot.mounted,
		onRecords: (from, records, areNew) => {
			if (from !== self) slot.copies?.learn(records, areNew);
			if (from === self) echo.learnOwn(records);
			else if (areNew) {
				echo.learn(records);
				slot.mounted?.learn(records);
			}
			plugins.learn(records);
			returned.learn(records);
			reporter.publish();
		},
		onMissing: sinceMs => {
			slot.copies?.missed();
			echo.missed(sinceMs);
		},
	});
	const echo: Echo = echoOf(config, () => journal, slot);
	const returned = new ReturnedFiles({node, journal});
	const plugins: Plugins = pluginsOf(config, node, slot, () => reporter.publish());
	const {mountpoint} = config;
	const copy = () => slot.copies?.report() ?? null;
	const clocks = () => brickAges.told();
	const reporter: Reporter = new Reporter(
		{
			node,
			loop,
			backend,
			mountpoint,
			keyring: () => keys.keyring.digest,
			members,
			copy,
			clocks,
			plugins: () => plugins.report(),
		},
		() => slot.mounted,
		journal,
		() => plugins.rejected,
	);
	const page: PageSource = pageSource(config, {node, reporter, journal});
	const changes = new Changes({
		node,
		loop,
		discover: async () => discovery.askNow(),
		addressOfSelf: async findings => config.address ?? addressOfSelf(self, findings),
	});
	const brickAges: BrickAges = new BrickAges({node, loop, changes, store: stateStore});
	const volfile = (set: ServerSet) => gluster.volfile(set);
	const all = {node, loop, journal, repairs: makeRepairSchedule(config, node, loop, gluster)};
	const control = new DaemonControl({
		...all,
		changes,
		members,
		backend,
		volfile,
		mountpoint,
		renewal,
		memberLog: memberLogOf(keys),
		plugins,
	});
	const trust = new Trust({node, keys, discovery, peers: client, loop, changes, backend, run: config.run});
	const guards: Pick<Parts, 'brickAges' | 'deadChanges' | 'fullDisk'> = {
		brickAges,
		deadChanges: new DeadChanges(node, gluster.marks),
		fullDisk: new FullDisk(node),
	};
	return {
		...all,
		...guards,
		discovery,
		gluster,
		peers,
		reporter,
		control,
		counter,
		page,
		plugins,
		echo,
		trust,
		client,
	};
};

/** The directory of this node's mirror. */
const getMirrorDirectory = (config: DaemonConfig): string => path.join(config.state, 'copy');

const mount = async (
	config: DaemonConfig,
	{node, loop, control, counter, plugins}: Parts,
	left: LeftOverlay | undefined,
): Promise<Overlay> =>
	mountOverlay({
		left,
		mountpoint: config.mountpoint,
		gateBuffer: node.ports.gate.buffer,
		writeWaitMs: config.writeWaitMs,
		journalFrom: counter.start,
		deadlineMs: config.deadlineMs,
		deadlines: config.deadlines,
		workers: config.workers,
		attrTimeoutMs: config.attrTimeoutMs,
		entryTimeoutMs: config.entryTimeoutMs,
		copyDirectory: getMirrorDirectory(config),
		validation: plugins,
		onControl: word => void obey(word, control, log),
		// Only while the loop is steady: once it knows of the partition, it probes frequently by itself.
		onCutOff: () => {
			if (loop.isCalm) loop.nudge();
		},
		onProblem: log,
	});

/** The PID files of the GlusterFS processes that serve other nodes. */
const filesOfServers = ({run}: DaemonConfig): readonly string[] =>
	['brick', 'shd'].map(name => path.join(run, `${name}.pid`));

/**
 * Locks the run and state directories, and cleans up after a killed daemon. Its brick keeps running, since other nodes
 * use it.
 */
const takePlaces = async (config: DaemonConfig, left: Left | undefined): Promise<NodeStateStore> => {
	takeInstanceLock('--run', config.run);
	const stateStore = new NodeStateStore(config.state);
	takeInstanceLock('--state', config.state);
	const ofMount = left && path.join(config.run, `${generationName(left.generation)}.pid`);
	const keep = [...filesOfServers(config), ...(ofMount === undefined ? [] : [ofMount])];
	const keepMount = left && generationDirectory(config.run, left.generation);
	debug('process %d, up for %d ms', process.pid, Math.round(performance.now()));
	debug('cleaned up after a killed daemon: %o', await cleanStale(config.run, {keep, keepMount}));
	return stateStore;
};

/** Bounds how long health checks wait at startup if the private mount hangs. */
const DECIDED_LIMIT_MS = 5000;

/**
 * Waits for the first gate decision before requests are served. Requests can wait in the kernel indefinitely, but once
 * read, a write waits only a limited time for the gate, which may be too short on a busy machine.
 */
const untilDecided = async ({ports}: Node): Promise<void> => {
	const untilMs = performance.now() + DECIDED_LIMIT_MS;
	while (ports.gate.state === 'switching' && performance.now() < untilMs) await sleep(5);
};

const FORMER_ECHO_POLL_MS = 50;

/**
 * Keeps the previous daemon's inotify replay process registered until it exits, so that its operations still change
 * nothing.
 */
const endOfFormerEcho = async (overlay: Overlay, pid: number | undefined): Promise<void> => {
	const former = pid === undefined ? undefined : identityOf(pid);
	if (former === undefined || !isRunning(former)) return;
	const dismiss = overlay.admitEcho(former.pid);
	while (isRunning(former)) await sleep(FORMER_ECHO_POLL_MS);
	dismiss();
};

/** Starts the components. A local backend is ready on return; a cluster is discovered in the background. */
const begin = async (
	config: DaemonConfig,
	{node, loop, discovery, repairs, deadChanges, fullDisk, brickAges, echo, trust}: Parts,
	overlay: Overlay,
	left: Left | undefined,
): Promise<void> => {
	const {current} = node;
	if (config.backend.kind === 'gluster') {
		const formerEcho = endOfFormerEcho(overlay, left?.overlay.echo);
		try {
			if (current !== undefined) await node.ports.overlay.switchTo(current.generation, current, undefined);
			loop.goOn(left?.heals);
		} catch (error) {
			log(`cannot reuse the private mount of the previous hekafsd: ${describeError(error)}`);
			node.current = undefined;
			// Do not wait: unmounting takes seconds while clients have files open, and would delay health checks.
			void current?.end();
		}
		trust.start();
		loop.start();
		// Without a mount, the first decision has to wait for discovery.
		if (node.current !== undefined) await untilDecided(node);
		overlay.goOn();
		discovery.start(peers => {
			brickAges.learn(discovery.reports());
			loop.learnt();
			trust.discovered(peers);
		});
		repairs.start();
		deadChanges.start();
		fullDisk.start();
		brickAges.start();
		if (config.watchers) echo.start(left?.atMs, formerEcho);
		return;
	}
	node.current = new LocalMount(config.backend.directory);
	await overlay.switchTo(node.current.generation, {path: node.current.path});
	loop.goOn(undefined);
	await loop.turnNow();
	await untilDecided(node);
	overlay.goOn();
};

const underWay = (): HekafsError =>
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
export const compose = async (
	config: DaemonConfig,
	renewal: Renewing,
	onMounted: (places: OverlayPlaces, generation: number) => Promise<void>,
	left?: Left,
): Promise<Daemon> => {
	await using stack = new Cleanup();
	const stateStore = await takePlaces(config, left);
	const self = await identify(config, stateStore);
	const keys = await KeyStore.open(self, config, log);
	if (left === undefined) await prepareOverlayMountpoint(config.mountpoint);
	const slot: OverlaySlot = {mounted: undefined, copies: undefined};
	debug('node %s, %o', self, config);
	const lockCheck = keptLockCheck(config.run, left !== undefined);
	const parts = build(config, self, {stateStore, keys, slot, renewal, lockCheck});
	const {discovery, gluster, node, loop, reporter} = parts;
	stack.add(() => parts.counter.undo());
	const listen = async (): Promise<HttpServer> => {
		const started = await startHttpServer({
			tcp: config.listen,
			socketPath: config.controlSocket,
			credentials: keys,
			onPortInUse: problem => {
				if (problem === undefined) node.problems.delete('port');
				else node.problems.set('port', reasonFor.portInUse(problem));
			},
			report: () => reporter.report(),
			contacts: () => discovery.listContacts(),
			metrics: async () => reporter.metrics(),
			// Otherwise monitoring could see a closed gate for a minute.
			onWatched: () => loop.resume(),
			page: names => parts.page.state(names),
			peers: withReach(parts.peers, discovery),
			control: parts.control,
			trust: parts.trust,
			locks: lockListingOf(config, parts, slot, async (...request) => parts.client.send(...request)),
		});
		stack.add(async () => started[Symbol.asyncDispose]());
		return started;
	};
	// Listen before mounting, since the address may be invalid. After a handover, listen later: a request could trigger
	// a probe before the inherited mount is in use, and writes would be refused.
	let server = left === undefined ? await listen() : undefined;
	let isStopping = false;
	const listenAgain = async (): Promise<void> => {
		for (let said = false; server === undefined && !isStopping;) {
			try {
				server = await listen();
			} catch (error) {
				// The mount keeps working meanwhile.
				if (!said) log(`cannot listen, retrying: ${describeError(error)}`);
				said = true;
				await sleep(LISTEN_AGAIN_MS);
			}
		}
	};
	if (left === undefined) await parts.plugins.load();
	else parts.plugins.expect(left.patterns);
	stack.add(() => parts.plugins.stop());
	if (left !== undefined) {
		const set = node.state?.set;
		node.current = set && (await gluster.find(set, left.generation, left.wasKilled));
		// A leftover mount may belong to a different server set.
		if (node.current === undefined) await cleanStale(config.run, {keep: filesOfServers(config)});
		// Writers wait for the first probe.
		node.ports.gate.set({...node.ports.gate.view(), state: 'switching'});
	}
	const overlay = await mount(config, parts, left?.overlay);
	slot.mounted = overlay;
	if (config.backend.kind === 'gluster') {
		const options = {
			directory: getMirrorDirectory(config),
			limitBytes: config.mirrorLimitBytes,
			isHealed: () => node.ports.gate.isHealed,
			onProblem: log,
		};
		slot.copies = new KeptCopies(options, overlay, () => node);
	}
	stack.add(async () => overlay.unmount());
	stack.add(async () => parts.echo.stop());
	const free = onMounted(overlay.places, left?.generation ?? 0);
	await begin(config, parts, overlay, left);
	const listening = free.then(listenAgain);
	if (left !== undefined) await parts.plugins.load();
	parts.plugins.start();
	parts.journal.start();
	reporter.start();
	stack.release();
	const identity = new IdentityWatch(config, self, () => node.state);
	return {
		closed: Promise.race([overlay.closed, identity.changed]),
		leave: async note => {
			const {current} = node;
			const mayLeave = (): boolean =>
				node.current === current && node.ports.gate.state === 'open' && !node.busy && !node.changing;
			if (current === undefined || !mayLeave()) throw underWay();
			await parts.journal.settle();
			const taken = await overlay.leave(LEAVE_LIMIT_MS);
			if (taken === undefined) throw underWay();
			try {
				if (!mayLeave()) throw underWay();
				const {patterns} = parts.plugins;
				note({
					generation: current.generation,
					wasKilled: false,
					overlay: taken,
					atMs: Date.now(),
					heals: loop.heals,
					patterns,
				});
			} catch (error) {
				overlay.goOn(taken);
				throw error;
			}
			return async () => {
				await Promise.all([parts.journal.stop(), server?.[Symbol.asyncDispose]()]);
			};
		},
		stop: async () => {
			isStopping = true;
			await stopParts(log, {
				'the UUID watcher': () => identity.stop(),
				'the hooks': () => parts.plugins.stopHooks(),
				'inotify replay': () => parts.echo.stop(),
				'status reporting': () => reporter.stop(),
				discovery: () => discovery.stop(),
				'the keyring': () => parts.trust.stop(),
				repairs: () => parts.repairs.stop(),
				'the dirty flag cleaner': () => parts.deadChanges.stop(),
				'the disk space monitor': () => parts.fullDisk.stop(),
				'rollback detection': () => parts.brickAges.stop(),
				'the control loop': () => loop.stop(),
				'the mirror': () => slot.copies?.stop(),
				'the status': () => reporter.publish(),
				HTTP: async () => {
					await listening;
					await server?.[Symbol.asyncDispose]();
				},
				'the overlay': () => overlay.unmount(),
				'the validators': () => parts.plugins.stop(),
				'the journal': () => parts.journal.stop(),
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
