/** Starts the daemon's components in order, suspends them for a handover, and stops them in reverse. */
import path from 'node:path';
import createDebug from 'debug';
import {describeError, HekafsError} from '../system/errors.ts';
import {cleanStale} from '../gluster/daemon.ts';
import {generationDirectory, generationName} from '../heal/gluster-ports.ts';
import {openLockCheckStore} from '../heal/reconfigure/lock-check.ts';
import {reportOutdatedBrick} from '../heal/local-brick.ts';
import {LocalMount} from '../heal/local-mount.ts';
import {NodeStateStore} from '../heal/node-state-store.ts';
import {ControllerState} from '../heal/controller-state.ts';
import {type HealSummary} from '../heal/ports.ts';
import {KeyStore} from '../membership/keys/key-store.ts';
import {findBoundUuid} from '../cluster/identity/bound-uuid.ts';
import {archiveIdentity, isIdentityResetRequested} from '../cluster/identity/reset-identity.ts';
import {type Generation} from '../membership/ids.ts';
import {migrateStateDirectory} from '../migrate/state-directory.ts';
import {type OverlayLayout} from '../overlay/handover/state-takeover.ts';
import {type OverlayHandover} from '../overlay/handover/saved-state.ts';
import {prepareOverlayMountpoint} from '../overlay/mountpoint.ts';
import {type Overlay} from '../overlay/overlay.ts';
import {identifyProcess, isRunning} from '../system/posix/process-status.ts';
import {Components, type Prerequisites} from './compose.ts';
import {DaemonListener} from './listener.ts';
import {type DaemonConfig} from './settings/config.ts';
import {pollUntil, realClock, sleep} from '../system/util/wait.ts';
import {determineFamily, determineNodeUuid, watchIdentity} from './identity.ts';
import {takeInstanceLock} from './instance-lock.ts';
import {log} from './log-line.ts';
import {Cleanup, stopComponents} from './shutdown.ts';
import {checkTimeouts} from '../system/times.ts';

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
	 * Resolves when the overlay ends by itself, or with 'renamed' when the node's UUID or family changed and the daemon must
	 * restart.
	 */
	readonly closed: Promise<'unmounted' | 'aborted' | 'failed' | 'renamed'>;
	/** Stops all components and unmounts. */
	stop(): Promise<void>;
}

const debug = createDebug('hekafs:main');

/** How long a handover waits for operations in progress. New operations queue in the kernel meanwhile. */
const SUSPEND_TIMEOUT_MS = 3000;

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
	debug('process %d, up for %d ms', process.pid, Math.round(realClock.now()));
	debug('cleaned up after a killed daemon: %o', await cleanStale(config.run, {keep, keepMount}));
	if (handover === undefined) await migrateStateDirectory(config, log);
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
	while (isRunning(previous)) await sleep(realClock, PREVIOUS_REPLAY_POLL_MS);
	unregister();
};

/** A daemon whose overlay is mounted. */
interface MountedDaemon {
	readonly config: DaemonConfig;
	readonly components: Components;
	readonly overlay: Overlay;
	readonly listener: DaemonListener;
}

/** Starts serving. The cluster is discovered in the background. */
const startCluster = async (
	{config, components, overlay}: MountedDaemon,
	handover: DaemonHandover | undefined,
): Promise<void> => {
	const {node, loop, discovery, repair, cluster, inotifyReplay} = components;
	const {current} = node;
	const previousReplay = waitForPreviousReplay(overlay, handover?.overlay.echo);
	try {
		if (current !== undefined) await node.ports.overlay.switchTo(current.generation, current, undefined);
		if (current !== undefined) await reportOutdatedBrick(node);
		loop.takeOver(handover?.heals);
	} catch (error) {
		log(`cannot reuse the private mount of the previous hekafsd: ${describeError(error)}`);
		node.mount.use(undefined);
		// Do not wait: unmounting takes seconds while clients have files open, and would delay health checks.
		void current?.end();
	}
	cluster.trust.start();
	loop.start();
	// Without a mount, the first decision has to wait for discovery.
	if (node.current !== undefined) await waitForFirstDecision(node);
	overlay.resume();
	discovery.start(node.tasks, async peers => components.onDiscovery(peers));
	repair.start();
	if (config.watchers) inotifyReplay.start(handover?.atMs, previousReplay);
};

/** Starts serving a local directory, which is ready on return. */
const startLocal = async (
	{components: {node, loop}, overlay}: MountedDaemon,
	directory: string,
): Promise<void> => {
	const mount = new LocalMount(directory);
	node.mount.use(mount);
	await overlay.switchTo(mount.generation, {path: mount.path});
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

/** See `Daemon.suspend`. */
const suspend = async (
	{components: {node, loop, store, cluster}, overlay, listener}: MountedDaemon,
	save: (handover: DaemonHandover) => void,
): ReturnType<Daemon['suspend']> => {
	const {current} = node;
	const canSuspend = (): boolean =>
		node.current === current &&
		node.ports.gate.state === 'open' &&
		!node.busy &&
		!node.changing &&
		!store.transactions.isBusy;
	if (current === undefined || !canSuspend()) throw busyError();
	await Promise.all([store.journal.flush(), store.history.flush()]);
	const overlayHandover = await overlay.suspend(SUSPEND_TIMEOUT_MS);
	if (overlayHandover === undefined) throw busyError();
	try {
		if (!canSuspend()) throw busyError();
		const {patterns} = cluster.plugins.validation;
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
		await Promise.all([store.journal.stop(), store.history.stop(), listener.close()]);
		await store.leases?.stop();
	};
};

const stop = async ({config, components, overlay, listener}: MountedDaemon): Promise<void> => {
	const {node, loop, gluster, discovery, store, repair, cluster, inotifyReplay} = components;
	const saveResumePoint = store.beginResumePoint();
	await stopComponents(log, {
		'the transactions': () => store.transactions.stop(),
		'the hooks': () => cluster.plugins.stopHooks(),
		'inotify replay': () => inotifyReplay.stop(),
		discovery: () => discovery.stop(),
		'the keyring': () => cluster.trust.stop(),
		'the repairs': () => repair.stop(),
		'rollback detection': () => repair.rollbackDetector.persist(),
		'the control loop': () => loop.stop(),
		'the mirror': () => store.mirror?.stop(),
		'the status': () => cluster.reporter.publish(),
		HTTP: () => listener.stop(),
		'the overlay': () => overlay.unmount(),
		'the validators': () => cluster.plugins.stop(),
		'the journal': () => store.journal.stop(),
		'the hints': () => store.changes.hints.stop(),
		'the history': () => store.history.stop(),
		'the announcement': () => store.leases?.stop(),
		'the resume point': saveResumePoint,
		// Not earlier, because the overlay needs some jobs until it is unmounted. A job may hang in the mount, so nothing waits.
		'the remaining tasks': () => void node.tasks.stop(),
		'the private mount': () => node.current?.end(),
		'the self-heal daemon': () => gluster.stopSelfHeal(),
		'the brick': () => gluster.stop(),
		// No component tracks a mount that is still waiting for a quorum.
		'the remaining GlusterFS processes': async () => {
			await cleanStale(config.run);
		},
	});
};

/**
 * Builds and starts the daemon.
 * @param onMounted Called before any request is served. Resolves when the previous daemon's sockets are free.
 * @param handover The previous daemon's state, after a reload, restart or crash.
 * @throws HekafsError if the daemon cannot start; nothing is left mounted or running then.
 */
export const startDaemon = async (
	config: DaemonConfig,
	{reloader, launcher}: Pick<Prerequisites, 'reloader' | 'launcher'>,
	onMounted: (layout: OverlayLayout, generation: number) => Promise<void>,
	handover?: DaemonHandover,
): Promise<Daemon> => {
	await using stack = new Cleanup();
	const stateStore = await claimDirectories(config, handover);
	const self = await determineNodeUuid(config, stateStore);
	const keys = await KeyStore.open(self, config, log);
	if (handover === undefined) await prepareOverlayMountpoint(config.mountpoint, log);
	debug('node %s, %o', self, config);
	if (config.backend.kind === 'gluster') for (const text of checkTimeouts(config)) log(`warning: ${text}`);
	const lockCheck = openLockCheckStore(config.run, handover !== undefined);
	const components = new Components({
		settings: config,
		self,
		stateStore,
		keys,
		reloader,
		launcher,
		lockCheck,
		log,
	});
	const {gluster, node, store, cluster} = components;
	stack.add(() => void node.tasks.stop());
	stack.add(() => store.counter.undo());
	await components.repair.scrubber.state.load();

	const listener = new DaemonListener(config, keys, components);
	stack.add(async () => listener.close());
	// Listen before mounting, since the address may be invalid. After a handover, listen later: a request could trigger
	// a probe before the inherited mount is in use, and writes would be refused.
	if (handover === undefined) await listener.listen();

	if (handover === undefined) await cluster.plugins.validation.load();
	else cluster.plugins.validation.deferLoad(handover.patterns);
	stack.add(() => cluster.plugins.stop());
	if (handover !== undefined) {
		const set = node.state?.set;
		node.mount.use(set && (await gluster.find(set, handover.generation, handover.wasKilled)));
		// A leftover mount may belong to a different server set.
		if (node.current === undefined) await cleanStale(config.run, {keep: serverPidFiles(config)});
	}
	// Calls wait for the control loop's first decision, which can follow the report of readiness.
	node.ports.gate.set({...node.ports.gate.view(), state: 'switching'});

	const overlay = await components.mount(handover?.overlay);
	stack.add(async () => overlay.unmount());
	stack.add(async () => components.inotifyReplay.stop());
	const daemon = {config, components, overlay, listener};
	const socketsFree = onMounted(overlay.layout, handover?.generation ?? 0);
	if (config.backend.kind === 'gluster') await startCluster(daemon, handover);
	else await startLocal(daemon, config.backend.directory);
	// Not earlier, because a tick would start the control loop.
	node.problems.changed.subscribe(() => components.loop.requestTick());
	listener.listenWhen(socketsFree);
	if (handover !== undefined) await cluster.plugins.validation.load();
	cluster.plugins.start();
	store.journal.start();
	store.changes.hints.start();
	components.migration.start();
	store.history.start();
	store.transactions.start();
	cluster.reporter.start();
	stack.release();
	const renamed = watchIdentity(
		node.tasks,
		config,
		self,
		() => node.state?.brick != null || findBoundUuid(node.state, keys) !== undefined,
		() => determineFamily(config) !== gluster.family,
	);
	return {
		closed: Promise.race([overlay.closed, renamed]),
		suspend: async save => suspend(daemon, save),
		stop: async () => stop(daemon),
	};
};
