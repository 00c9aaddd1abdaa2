/**
 * Executes the requests of hfs_config. Changes are delegated to src/heal/, and queries to the journal, history and
 * quarantine.
 */
import os from 'node:os';
import {HekafsError} from '../errors.ts';
import {type Changes, whileBusy} from '../heal/reconfigure/coordinator.ts';
import {describeCorrection} from '../heal/reconcile.ts';
import {type Decision} from '../heal/decide.ts';
import {initialTree} from '../heal/initial-tree.ts';
import {initialise} from '../heal/initialise.ts';
import {type Journal} from '../journal/journal.ts';
import {type Loop} from '../heal/controller.ts';
import {type Node} from '../heal/controller-state.ts';
import {startServing} from '../heal/local-brick.ts';
import {type KeptVersion} from '../journal/history.ts';
import {isChosen, lineAsJson, type LogLine, type LogQuery, mergeLines, pathText} from '../journal/log.ts';
import {Departures, nameOf} from '../journal/rename-tracking.ts';
import {type Member} from '../membership/report.ts';
import {hasServer, type ServerSet} from '../membership/server-set.ts';
import {pathFromRoot} from '../util/paths.ts';
import {type Plugins} from '../plugins/daemon-plugins.ts';
import {errnoName} from '../posix/errno.ts';
import {type Quarantine} from '../repair/quarantine.ts';
import {type RepairSchedule} from '../repair/repair-schedule.ts';
import {
	type ControlOperations,
	type ControlContext,
	type ControlResult,
	type GoneRequest,
	type HealRequest,
	type HistoryRequest,
	type InitRequest,
	type LogRequest,
	type PlanView,
	type QuarantineRequest,
	type ServeRequest,
	type ValidateRequest,
	type VersionRequest,
} from './control.ts';

/** The audit log's lines about members, which come from the keyring. */
export interface MemberLog {
	lines(): readonly LogLine[];
	/** Calls `onLine` for each new line. @returns A function that unsubscribes. */
	follow(onLine: (line: LogLine) => void): () => void;
}

interface LogSource {
	readonly memberLog: MemberLog;
	readonly journal: Journal;
	readonly mountpoint: string;
}

/**
 * Streams the audit trail for `hfs_config log`: existing records first, then new ones if `follow` is set.
 * @throws HekafsError HEKAFS_NOT_RUNNING when following ends, because hekafsd stops or the client disconnects.
 */
const tellLog = async (
	{journal, memberLog, mountpoint}: LogSource,
	request: LogRequest,
	{line, signal}: ControlContext,
): Promise<void> => {
	const {path, node, uid, sinceMs, lines, locks, follow} = request;
	const query: LogQuery = {
		path: path === undefined ? undefined : Buffer.from(pathFromRoot(path, mountpoint)),
		node,
		uid,
		sinceMs,
		locks,
	};
	const tell = (each: LogLine): void => line(JSON.stringify(lineAsJson(each, {errnoName})));
	// Records that arrive while the journals are read are buffered. Other nodes' records arrive late, so they may be
	// duplicates.
	const told = new Set<string>();
	const keyOf = (each: LogLine): string =>
		each.kind === 'record' ? `${each.node} ${each.record.counter}` : '';
	const early: LogLine[] = [];
	let onLine = (each: LogLine): void => void early.push(each);
	const onMemberLine = (each: LogLine): void => {
		if (isChosen(each, query)) onLine(each);
	};
	const memberLines = memberLog.lines().filter(each => isChosen(each, query));
	const ends = follow ? [journal.follow(query, each => onLine(each)), memberLog.follow(onMemberLine)] : [];
	try {
		const found = mergeLines([await journal.log(query), memberLines]);
		for (const each of lines === undefined ? found : found.slice(Math.max(0, found.length - lines)))
			tell(each);
		if (!follow) return;
		for (const each of found) if (each.kind === 'record') told.add(keyOf(each));
		onLine = each => {
			if (!told.delete(keyOf(each))) tell(each);
		};
		early.forEach(onLine);
		if (!signal.aborted)
			await new Promise<void>(resolve => signal.addEventListener('abort', () => resolve(), {once: true}));
		// If the client disconnected, this error is discarded.
		throw new HekafsError('HEKAFS_NOT_RUNNING', 'hekafsd is stopping', {
			remedy: 'Run the command again to follow further changes.',
		});
	} finally {
		for (const end of ends) end();
	}
};

/** A shorter hash prefix could match many versions. */
const MIN_DIGITS = 4;

const noHistory = (path: string): HekafsError =>
	new HekafsError('HEKAFS_REFUSED', `there is no history of ${pathText(Buffer.from(path))}`, {
		remedy:
			'History covers recent versions of files up to 512 KiB that were changed through the mount point. To see all changes, run: hfs_config log',
	});

const asJson = (version: KeptVersion): Readonly<Record<string, unknown>> => ({
	version: version.hash,
	time: new Date(version.timeMs).toISOString(),
	counter: version.counter,
	size: version.size,
	mode: version.mode,
	uid: version.uid,
	gid: version.gid,
});

/**
 * Streams one JSON object per version, oldest first. For a directory, streams the newest version of each file below
 * it, with a printable `path` and the base64 `pathBytes`.
 */
const tellHistory = async (
	{journal, mountpoint}: LogSource,
	request: HistoryRequest,
	{line}: ControlContext,
): Promise<void> => {
	const path = pathFromRoot(request.path, mountpoint);
	const versions = await journal.versionsOf(Buffer.from(path));
	const below = await journal.newestBelow(Buffer.from(path));
	const last = versions.at(-1);
	// The path may have been a file at one time and a directory at another. The more recent change decides.
	if (last !== undefined && below.every(({timeMs}) => timeMs <= last.timeMs)) {
		for (const version of versions) line(JSON.stringify(asJson(version)));
		return;
	}
	if (below.length === 0) throw noHistory(path);
	for (const version of below) {
		const {path: own, isRemoved} = version;
		const names = {path: pathText(own), pathBytes: own.toString('base64')};
		line(JSON.stringify({...asJson(version), ...names, removed: isRemoved || undefined}));
	}
};

/**
 * Selects the newest version whose hash starts with a prefix of at least four digits.
 * @throws HekafsError HEKAFS_REFUSED if the prefix matches no version or is ambiguous.
 */
export const chooseVersion = (versions: readonly KeptVersion[], wanted: string): KeptVersion => {
	const matching = versions.filter(({hash}) => wanted.length >= MIN_DIGITS && hash.startsWith(wanted));
	const chosen = matching.at(-1);
	const remedy = 'List the versions with: hfs_config history PATH';
	if (chosen === undefined)
		throw new HekafsError('HEKAFS_REFUSED', `version '${wanted}' is not in the history`, {remedy});
	if (matching.some(({hash}) => hash !== chosen.hash))
		throw new HekafsError('HEKAFS_REFUSED', `version '${wanted}' is ambiguous`, {remedy});
	return chosen;
};

/** Sends one JSON object: the version, its `path` relative to the root, and its `content` in base64. */
const tellVersion = async (
	source: LogSource,
	request: VersionRequest,
	{line}: ControlContext,
): Promise<void> => {
	const path = pathFromRoot(request.path, source.mountpoint);
	const versions = await source.journal.versionsOf(Buffer.from(path));
	if (versions.length === 0) throw noHistory(path);
	const version = chooseVersion(versions, request.version.toLowerCase());
	const content = await source.journal.content(version);
	if (content === null)
		throw new HekafsError(
			'HEKAFS_STATE_INVALID',
			`the content of version ${version.hash} is no longer stored`,
			{
				remedy: 'Choose another version: hfs_config history PATH',
			},
		);
	line(JSON.stringify({...asJson(version), path, content: content.toString('base64')}));
};

/**
 * Sends one JSON object per missing path: whether the file was renamed and, for a directory, its last owner and mode.
 * Limited to what the journals still hold.
 */
const tellGone = async (
	{journal, mountpoint}: LogSource,
	{paths}: GoneRequest,
	{line}: ControlContext,
): Promise<void> => {
	const departures = new Departures(await journal.log({locks: true}));
	for (const path of paths) {
		const name = nameOf(Buffer.from(pathFromRoot(path, mountpoint)));
		const state = departures.lastStateOf(name);
		const directory = state && {mode: state.mode & 0o7777, uid: state.uid, gid: state.gid};
		line(JSON.stringify({path, renamed: departures.wasRenamed(name), directory}));
	}
};

/** Archive bytes per line; base64 adds a third. */
const PIECE_BYTES = 192 * 1024;

/**
 * Handles `hfs_config quarantine`: lists versions, streams an archive, or purges versions.
 * @returns The final message for the user.
 */
const tellQuarantine = async (
	quarantine: Quarantine,
	request: QuarantineRequest,
	{line}: ControlContext,
): Promise<string> => {
	switch (request.action) {
		case 'list':
			for (const item of await quarantine.list()) line(JSON.stringify(item));
			return '';
		case 'read': {
			const item = await quarantine.read(request.id, piece => {
				for (let at = 0; at < piece.length; at += PIECE_BYTES)
					line(JSON.stringify({piece: Buffer.from(piece.subarray(at, at + PIECE_BYTES)).toString('base64')}));
			});
			line(JSON.stringify(item));
			return '';
		}
		case 'purge': {
			const count = await quarantine.purge(request.ids);
			return `${count} ${count === 1 ? 'version' : 'versions'} permanently deleted`;
		}
	}
};

/** Dependencies of the control handlers. */
export interface ControlOptions {
	readonly node: Node;
	readonly loop: Loop;
	readonly changes: Changes;
	readonly members: () => readonly Member[];
	readonly backend: 'gluster' | 'local';
	/** Renders this node's client volfile for a server set. */
	readonly volfile: (set: ServerSet) => string;
	readonly journal: Journal;
	readonly memberLog: MemberLog;
	readonly mountpoint: string;
	readonly repairs: RepairSchedule;
	readonly plugins: Pick<Plugins, 'dryRun'>;
	readonly renewal: Renewing;
}

/** Reloads hekafsd by re-executing it. */
export interface Renewing {
	/** @throws HekafsError If the installed binary or the current settings are unusable. */
	check(): Promise<void>;
	/** @throws HekafsError HEKAFS_BUSY if a reload is not possible now; nothing has changed in that case. */
	begin(): Promise<void>;
}

/** How long `init` waits for another operation on this node to finish. */
const INIT_WAIT_MS = 15_000;

const HOW_TO_WATCH =
	'The new brick is being filled and counts as a replica only once that is done. Run hfs_config status until it reports healthy.';

const notHere = (what: string): HekafsError =>
	new HekafsError(
		'HEKAFS_REFUSED',
		`${what} requires the gluster backend, but hekafsd runs with --backend local`,
		{
			remedy: 'A local directory has no servers. Start hekafsd without --backend.',
		},
	);

/** The daemon's implementation of the control operations; see `ControlOperations` for each method. */
export class DaemonControl implements ControlOperations {
	readonly #o: ControlOptions;

	constructor(options: ControlOptions) {
		this.#o = options;
	}

	async serve({found, rebuild, wait}: ServeRequest, asker: ControlContext): Promise<ControlResult> {
		this.#requireGluster('serve');
		const {changes, loop} = this.#o;
		const {notJoined} = loop;
		if (notJoined !== undefined)
			throw new HekafsError('HEKAFS_NOT_JOINED', notJoined.text, {remedy: notJoined.remedy});
		const text = await (rebuild ? changes.rebuild({...asker, wait}) : changes.serve({...asker, found, wait}));
		const isAlone = (this.#o.node.state?.set.servers.length ?? 1) === 1;
		return {text: wait || isAlone ? text : `${text}\n${HOW_TO_WATCH}`};
	}

	async retire(
		{node, force}: {node: Node['self'] | undefined; force: boolean},
		asker: ControlContext,
	): Promise<ControlResult> {
		this.#requireGluster('retire');
		const text = await this.#o.changes.retire({...asker, subject: node ?? this.#o.node.self, force});
		// Logged afterwards, because the retirement may be refused.
		if (force)
			this.#o.node.ports.log(
				`forced by the operator, who declared ${node ?? 'this node'} permanently lost: data that only it held is discarded`,
			);
		return {text};
	}

	async init({tree}: InitRequest, context: ControlContext): Promise<ControlResult> {
		return whileBusy(this.#o.node, context, async () => this.#init(tree, context.progress));
	}

	async #init(tree: InitRequest['tree'], progress: ControlContext['progress']): Promise<ControlResult> {
		const {node, members} = this.#o;
		const decision = await this.#atRest(progress);
		const store = node.current?.store;
		if (store === undefined || decision.gate !== 'open') {
			throw new HekafsError(
				'HEKAFS_REFUSED',
				`writes are refused now: ${decision.reasons.map(r => r.text).join('; ')}`,
				{
					remedy: decision.reasons[0]?.remedy ?? 'Run: hfs_config status',
				},
			);
		}
		progress('writing the initial tree');
		const entries =
			tree ??
			initialTree({
				filesystemId: node.state?.filesystemId,
				servers: node.state?.set.servers ?? [],
				// The member list does not include this node.
				members: [...members(), {uuid: node.self, addresses: [os.hostname()]}],
			});
		// This serializes init on this node; a lock in the filesystem serializes it across nodes.
		const count = await node.exclusive(INIT_WAIT_MS, async () =>
			initialise(store, entries, `${node.self}-${process.pid}`),
		);
		return {
			text: `initialized the config filesystem: ${entries.length} ${entries.length === 1 ? 'entry' : 'entries'}, ${count} at the top level`,
		};
	}

	async heal({keep}: HealRequest, {progress}: ControlContext): Promise<ControlResult> {
		progress('starting heals and counting pending entries');
		const {node, loop, repairs} = this.#o;
		await this.#atRest(progress);
		const set = node.current?.set;
		if (keep !== undefined && (set === undefined || !hasServer(set, node.self)))
			throw new HekafsError('HEKAFS_REFUSED', '--keep can only be used on a config server', {
				remedy: 'Run the command on a config server. To list them, run: hfs_config status',
			});
		if (set !== undefined && loop.notJoined === undefined) await startServing(node, set);
		if (keep !== undefined || (loop.heals?.splitBrain ?? 0) > 0) await repairs.now(keep);
		loop.recount();
		return this.#result(await loop.untilCounted());
	}

	async verify({progress}: Pick<ControlContext, 'progress'>): Promise<ControlResult> {
		await this.#atRest(progress);
		return this.#result(await this.#o.loop.untilCounted());
	}

	async remount({progress}: ControlContext): Promise<ControlResult> {
		this.#requireGluster('remount');
		const {node, loop, changes} = this.#o;
		// Do not wait for a hung mount: replacing it is the purpose of a remount.
		if (node.look?.kind !== 'silent') await this.#atRest(progress);
		const set = node.state?.set;
		if (set === undefined)
			throw new HekafsError('HEKAFS_REFUSED', 'there is no config filesystem to mount', {
				remedy: 'Create one with: hfs_config serve',
			});
		progress(`remounting epoch ${set.epoch}`);
		await changes.remount();
		const {health} = await loop.untilCounted();
		return {text: `generation ${node.current?.generation ?? 0} is in use`, health};
	}

	async reload({progress, signal}: ControlContext): Promise<ControlResult> {
		const {node, loop, renewal} = this.#o;
		loop.resume();
		progress('checking the new binary and settings');
		await renewal.check();
		await whileBusy(node, {progress, signal}, async () => renewal.begin());
		// From here on this process accepts no requests; new ones wait for the next process.
		await new Promise(resolve => signal.addEventListener('abort', resolve, {once: true}));
		return {text: ''};
	}

	async log(request: LogRequest, context: ControlContext): Promise<ControlResult> {
		await this.#afterChange(context);
		await tellLog(this.#o, request, context);
		return {text: ''};
	}

	async history(request: HistoryRequest, context: ControlContext): Promise<ControlResult> {
		await this.#afterChange(context);
		await tellHistory(this.#o, request, context);
		return {text: ''};
	}

	async version(request: VersionRequest, context: ControlContext): Promise<ControlResult> {
		await this.#afterChange(context);
		await tellVersion(this.#o, request, context);
		return {text: ''};
	}

	async gone(request: GoneRequest, context: ControlContext): Promise<ControlResult> {
		await this.#afterChange(context);
		await tellGone(this.#o, request, context);
		return {text: ''};
	}

	async quarantine(request: QuarantineRequest, context: ControlContext): Promise<ControlResult> {
		this.#requireGluster('quarantine');
		await this.#afterChange(context);
		return {text: await tellQuarantine(this.#o.repairs.quarantine, request, context)};
	}

	async validate(request: ValidateRequest, context: ControlContext): Promise<ControlResult> {
		const path = pathFromRoot(request.path, this.#o.mountpoint);
		if (path === '')
			throw new HekafsError('HEKAFS_USAGE', `${request.path} is the root directory, not a file`);
		// Validators may read other files of the tree.
		await this.#afterChange(context);
		const validators = await this.#o.plugins.dryRun(path, request.content);
		context.line(JSON.stringify({path: pathText(Buffer.from(path)), validators}));
		return {text: ''};
	}

	async plan(): Promise<PlanView> {
		const {loop, repairs} = this.#o;
		const correction = await loop.plannedCorrection();
		const {health, reasons} = loop.decision;
		const why = reasons.map(r => r.text).join('; ') || 'no problems found';
		const steps = [
			...(correction.kind === 'none'
				? []
				: [{name: correction.kind, text: describeCorrection(correction), why}]),
			...(await repairs.planned()),
		];
		const count =
			steps.length === 0 ? 'nothing to do' : steps.length === 1 ? 'one step' : `${steps.length} steps`;
		return {summary: `${health}; ${count}`, steps};
	}

	// oxlint-disable-next-line typescript/require-await -- the interface is asynchronous, but this result is in memory
	async volfile(): Promise<string> {
		this.#requireGluster('volfile');
		const {node} = this.#o;
		const set = node.current?.set ?? node.state?.set;
		if (set === undefined) {
			throw new HekafsError('HEKAFS_REFUSED', 'there is no config filesystem, so it has no volfile', {
				remedy: 'Create one with: hfs_config serve',
			});
		}
		return this.#o.volfile(set);
	}

	/**
	 * Waits for a change of the server set, which fences the current mount. An idle node of a large cluster stays fenced
	 * until it is used.
	 */
	async #afterChange({progress}: ControlContext): Promise<void> {
		if (this.#o.node.switching.why !== undefined) await this.#atRest(progress);
	}

	/** Waits until the control loop is stable. A local directory needs only one tick. */
	async #atRest(progress: ControlContext['progress']): Promise<Decision> {
		const {backend, changes, loop} = this.#o;
		return backend === 'local' ? loop.turnNow() : changes.atRest(progress);
	}

	#result({health, reasons}: Decision): ControlResult {
		return {text: [health, ...reasons.map(r => `${r.code}: ${r.text}`)].join('\n'), health};
	}

	#requireGluster(what: string): void {
		if (this.#o.backend === 'local') throw notHere(what);
	}
}
