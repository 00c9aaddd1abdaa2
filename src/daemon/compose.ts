/** Builds the daemon from its parts, in the order of the start-up sequence; stops them in reverse. */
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

/** The state that a hekafsd hands to the next one. */
export interface Left {
	/** Of the private mount, which goes on. */
	readonly generation: Generation;
	/** That hekafsd was killed, maybe in the midst of a change of the server set. */
	readonly wasKilled: boolean;
	readonly overlay: LeftOverlay;
	/** When it was left, ms since 1970. */
	readonly atMs: number;
	/** Its last count of heals; undefined: it had none. */
	readonly heals: Heals | undefined;
	/** Of its validators. */
	readonly patterns: readonly string[];
}

export interface Daemon {
	/**
	 * Answers what users have asked, and leaves the mount, with all that is open in it, to the next hekafsd of this process.
	 * @param note notes what is left; when it throws, this hekafsd goes on
	 * @returns ends the rest: then the next one can begin
	 * @throws HekafsError HEKAFS_BUSY when that is not possible now: nothing has changed then
	 */
	leave(note: (left: Left) => void): Promise<() => Promise<void>>;
	/** Settles when the overlay ends by itself, or when this node has got another identity and must start anew. */
	readonly closed: Promise<'unmounted' | 'aborted' | 'failed' | 'renamed'>;
	stop(): Promise<void>;
}

const debug = createDebug('hekafs:main');

const LISTEN_AGAIN_MS = 1000;
/** How long the operations under way may take before the mount is left. The others wait meanwhile. */
const LEAVE_LIMIT_MS = 3000;

const log = logToStderr(process.env);

/** Filled in late: the overlay is mounted after everything that can fail. */
interface OverlaySlot {
	mounted: Overlay | undefined;
	/** Only with GlusterFS below. */
	copies: KeptCopies | undefined;
}

/** The overlay for the loop. Before it is mounted, there is nothing to switch. */
const overlayControl = (slot: OverlaySlot): OverlayControl => ({
	switchTo: async (generation, {path, connection, clientPid}, heldFrom) => {
		if (slot.mounted === undefined)
			throw new Error('BUG: a generation is switched to before the overlay is mounted');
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

/** Carries out a word written to `.hekafs/control`. The writer does not wait, so the result goes to the log. */
const obey = async (word: string, control: DaemonControl, log: (text: string) => void): Promise<void> => {
	const context = {signal: new AbortController().signal, progress: () => undefined, line: () => undefined};
	try {
		if (word === 'verify') await control.verify(context);
		else if (word === 'heal') await control.heal({keep: undefined}, context);
		else if (word === 'remount') await control.remount(context);
		else log(`unknown word in .hekafs/control: ${JSON.stringify(word)}`);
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

/** The things that all parts need, and that are made before them. */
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
		changing: () => (node.changing && node.acting === undefined ? (node.heardFrom ?? 'somebody') : undefined),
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
	const guards = {brickAges, deadChanges: new DeadChanges(node, gluster.marks), fullDisk: new FullDisk(node)};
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

/** Where this node keeps its verified copy. */
const copyDirectory = (config: DaemonConfig): string => path.join(config.state, 'copy');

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
		copyDirectory: copyDirectory(config),
		validation: plugins,
		onControl: word => void obey(word, control, log),
		// As long as it does not know: afterwards it looks often by itself.
		onCutOff: () => {
			if (loop.isCalm) loop.nudge();
		},
		onProblem: log,
	});

/** Of the processes that other nodes use. */
const filesOfServers = ({run}: DaemonConfig): readonly string[] =>
	['brick', 'shd'].map(name => path.join(run, `${name}.pid`));

/** Takes this daemon's directories, and removes what a killed one left there. Its bricks go on, since other nodes use them. */
const takePlaces = async (config: DaemonConfig, left: Left | undefined): Promise<NodeStateStore> => {
	takeInstanceLock('--run', config.run);
	const stateStore = new NodeStateStore(config.state);
	takeInstanceLock('--state', config.state);
	const ofMount = left && path.join(config.run, `${generationName(left.generation)}.pid`);
	const keep = [...filesOfServers(config), ...(ofMount === undefined ? [] : [ofMount])];
	const keepMount = left && generationDirectory(config.run, left.generation);
	debug('process %d, up for %d ms', process.pid, Math.round(performance.now()));
	debug('left by a killed one: %o', await cleanStale(config.run, {keep, keepMount}));
	return stateStore;
};

/** Health checks are not to wait longer for a mount that hangs just now. */
const DECIDED_LIMIT_MS = 5000;

/** The kernel keeps requests meanwhile. Once they are read, writers wait for the gate for a limited time, which a busy machine may need. */
const untilDecided = async ({ports}: Node): Promise<void> => {
	const untilMs = performance.now() + DECIDED_LIMIT_MS;
	while (ports.gate.state === 'switching' && performance.now() < untilMs) await sleep(5);
};

const FORMER_ECHO_POLL_MS = 50;

/** Until that process has ended, what it asks for must change nothing, as before. Resolves then. */
const endOfFormerEcho = async (overlay: Overlay, pid: number | undefined): Promise<void> => {
	const former = pid === undefined ? undefined : identityOf(pid);
	if (former === undefined || !isRunning(former)) return;
	const dismiss = overlay.admitEcho(former.pid);
	while (isRunning(former)) await sleep(FORMER_ECHO_POLL_MS);
	dismiss();
};

/** A local directory is ready when the overlay is. A cluster is looked for in the background. */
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
			log(`the mount of the hekafsd before is lost: ${describeError(error)}`);
			node.current = undefined;
			// That takes seconds while users have files of it open, and health checks would wait.
			void current?.end();
		}
		trust.start();
		loop.start();
		// Without a mount nothing is decided before the other nodes were asked.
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
		'something is under way: the server set or the mount changes, writes are refused, or an operation takes long',
		{remedy: 'Look with `hfs_config status`, and try again later.'},
	);

/**
 * @param onMounted called before requests are served that another hekafsd has left; settles when that one's sockets are free
 * @throws HekafsError when the daemon can't start; nothing is left mounted or running then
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
			// Monitoring is not to see a closed gate for a minute.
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
	// Before anything is mounted, since the address may be wrong. With a mount that goes on, a request must not have the loop look before
	// that mount is in use: writes would be refused.
	let server = left === undefined ? await listen() : undefined;
	let isStopping = false;
	const listenAgain = async (): Promise<void> => {
		for (let said = false; server === undefined && !isStopping;) {
			try {
				server = await listen();
			} catch (error) {
				// The mount goes on meanwhile.
				if (!said) log(`trying again to listen: ${describeError(error)}`);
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
		// A mount that was left behind may be one of other servers.
		if (node.current === undefined) await cleanStale(config.run, {keep: filesOfServers(config)});
		// Writers wait for the first look.
		node.ports.gate.set({...node.ports.gate.view(), state: 'switching'});
	}
	const overlay = await mount(config, parts, left?.overlay);
	slot.mounted = overlay;
	if (config.backend.kind === 'gluster') {
		const options = {
			directory: copyDirectory(config),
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
				'the watch for a new UUID of glusterd': () => identity.stop(),
				'the hooks': () => parts.plugins.stopHooks(),
				'the echo': () => parts.echo.stop(),
				'the reports': () => reporter.stop(),
				'the look for members': () => discovery.stop(),
				'the keyring': () => parts.trust.stop(),
				repairs: () => parts.repairs.stop(),
				'the look at dead changes': () => parts.deadChanges.stop(),
				'the look at the disk': () => parts.fullDisk.stop(),
				'the age of the brick': () => parts.brickAges.stop(),
				'the loop': () => loop.stop(),
				'the copy': () => slot.copies?.stop(),
				'the status': () => reporter.publish(),
				HTTP: async () => {
					await listening;
					await server?.[Symbol.asyncDispose]();
				},
				'the overlay': () => overlay.unmount(),
				'the validators': () => parts.plugins.stop(),
				'the journal': () => parts.journal.stop(),
				'the mount': () => node.current?.end(),
				'the self-heal daemon': () => gluster.stopSelfHeal(),
				'the brick': () => gluster.stop(),
				// A mount that the loop still waits for, since there is no quorum, is known to nobody else.
				'what else runs of GlusterFS': async () => {
					await cleanStale(config.run);
				},
			});
		},
	};
};
