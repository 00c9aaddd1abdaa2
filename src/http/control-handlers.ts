/** Carries out the requests of hfs_config: changes by heal/, the rest from journal, history and quarantine. */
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
 * Answers `hfs_config log`: first the records in the journals, then new ones. With `follow`, it goes on until hekafsd stops or the asking
 * program has gone, and rejects then.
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
	// Records that arrive while the files are read are sent after these. Those of other nodes arrive late, and may be among these.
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
		// If the asking program has gone, nobody reads this.
		throw new HekafsError('HEKAFS_NOT_RUNNING', 'hekafsd stops', {
			remedy: 'What is changed from now on is told when you run the same again.',
		});
	} finally {
		for (const end of ends) end();
	}
};

/** A shorter beginning of a hash could fit many versions. */
const MIN_DIGITS = 4;

const noHistory = (path: string): HekafsError =>
	new HekafsError('HEKAFS_REFUSED', `there is no history of ${pathText(Buffer.from(path))}`, {
		remedy:
			'Kept are the last versions of files of at most 512 KiB that were changed through the mount point; see who changed what with: hfs_config log',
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
 * Sends a JSON object for each version, oldest first. For a directory: one for the newest version of each file below it, with its `path` for
 * people and as `pathBytes`.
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
	// A directory may have got a name that was a file's, or the other way round: what was changed last counts.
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
 * The newest version that fits the given beginning. Pure.
 * @throws HekafsError HEKAFS_REFUSED when no content fits, or several do
 */
export const chooseVersion = (versions: readonly KeptVersion[], wanted: string): KeptVersion => {
	const matching = versions.filter(({hash}) => wanted.length >= MIN_DIGITS && hash.startsWith(wanted));
	const chosen = matching.at(-1);
	const remedy = 'List them with: hfs_config history PATH';
	if (chosen === undefined)
		throw new HekafsError('HEKAFS_REFUSED', `no version '${wanted}' is kept`, {remedy});
	if (matching.some(({hash}) => hash !== chosen.hash))
		throw new HekafsError('HEKAFS_REFUSED', `'${wanted}' can mean several versions`, {remedy});
	return chosen;
};

/** One JSON object: the version, its `path` from the root, its `content` in base64. */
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
		throw new HekafsError('HEKAFS_STATE_INVALID', `the content of ${version.hash} is not there any more`, {
			remedy: 'Choose another version: hfs_config history PATH',
		});
	line(JSON.stringify({...asJson(version), path, content: content.toString('base64')}));
};

/**
 * Sends a JSON object for each name: whether its file was renamed, and the owner and mode of a directory that had it, as far as the
 * journals reach.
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

/** A piece of an archive in one line; base64 makes it a third longer. */
const PIECE_BYTES = 192 * 1024;

/**
 * Answers `hfs_config quarantine`: lists versions, sends an archive, or removes versions.
 * @returns the closing text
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
			return `${count} removed for good`;
		}
	}
};

export interface ControlOptions {
	readonly node: Node;
	readonly loop: Loop;
	readonly changes: Changes;
	readonly members: () => readonly Member[];
	readonly backend: 'gluster' | 'local';
	/** The client volfile of a set, as this node uses it. */
	readonly volfile: (set: ServerSet) => string;
	readonly journal: Journal;
	readonly memberLog: MemberLog;
	readonly mountpoint: string;
	readonly repairs: RepairSchedule;
	readonly renewal: Renewing;
}

/** How another hekafsd takes the place of this one. */
export interface Renewing {
	/** @throws HekafsError when the program or the settings, as they are now, can't be used */
	check(): Promise<void>;
	/** @throws HekafsError HEKAFS_BUSY when that is not possible now: nothing has changed then */
	begin(): Promise<void>;
}

/** How long `init` waits for what this node is doing just now. */
const INIT_WAIT_MS = 15_000;

const HOW_TO_WATCH =
	'it is being filled from the others and counts as a copy only then; watch it with: hfs_config status (until it is healthy)';

const notHere = (what: string): HekafsError =>
	new HekafsError(
		'HEKAFS_REFUSED',
		`${what} needs the gluster backend; this hekafsd runs with --backend local`,
		{
			remedy: 'A local directory has no servers. Start hekafsd without --backend.',
		},
	);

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
		// Logged only now, since the retirement may have been refused.
		if (force)
			this.#o.node.ports.log(
				`forced by the operator, who says that ${node ?? 'this node'} is off for good: what only it held is given up`,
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
					remedy: decision.reasons[0]?.remedy ?? 'Look with: hfs_config status',
				},
			);
		}
		progress('filling in the initial values');
		const entries =
			tree ??
			initialTree({
				filesystemId: node.state?.filesystemId,
				servers: node.state?.set.servers ?? [],
				// This node is not in the list if it is no server.
				members: [...members(), {uuid: node.self, addresses: [os.hostname()]}],
			});
		// One at a time on this node; between nodes the lock in the filesystem decides.
		const count = await node.exclusive(INIT_WAIT_MS, async () =>
			initialise(store, entries, `${node.self}-${process.pid}`),
		);
		return {text: `the config filesystem is initialised: ${entries.length} entries, ${count} at the top`};
	}

	async heal({keep}: HealRequest, {progress}: ControlContext): Promise<ControlResult> {
		progress('looking, healing and counting');
		const {node, loop, repairs} = this.#o;
		await this.#atRest(progress);
		const set = node.current?.set;
		if (keep !== undefined && (set === undefined || !hasServer(set, node.self)))
			throw new HekafsError('HEKAFS_REFUSED', 'only config servers choose between versions', {
				remedy: 'Run it on one of them; they are listed by: hfs_config status',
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
		// A remount must not wait for a mount that hangs, which it is there to replace.
		if (node.look?.kind !== 'silent') await this.#atRest(progress);
		const set = node.state?.set;
		if (set === undefined)
			throw new HekafsError('HEKAFS_REFUSED', 'there is no config filesystem to mount', {
				remedy: 'Found one with: hfs_config serve',
			});
		progress(`mounting epoch ${set.epoch} anew`);
		await changes.remount();
		const {health} = await loop.untilCounted();
		return {text: `generation ${node.current?.generation ?? 0} is in use`, health};
	}

	async reload({progress, signal}: ControlContext): Promise<ControlResult> {
		const {node, loop, renewal} = this.#o;
		loop.resume();
		progress('trying the program and the settings');
		await renewal.check();
		await whileBusy(node, {progress, signal}, async () => renewal.begin());
		// From then on nobody reaches this hekafsd, and the next request waits for the other one.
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

	async plan(): Promise<PlanView> {
		const {loop, repairs} = this.#o;
		const correction = await loop.plannedCorrection();
		const {health, reasons} = loop.decision;
		const why = reasons.map(r => r.text).join('; ') || 'everything is as it should be';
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

	// oxlint-disable-next-line typescript/require-await -- the interface is asynchronous, this answer is at hand
	async volfile(): Promise<string> {
		this.#requireGluster('volfile');
		const {node} = this.#o;
		const set = node.current?.set ?? node.state?.set;
		if (set === undefined) {
			throw new HekafsError('HEKAFS_REFUSED', 'there is no config filesystem, so it has no volfile', {
				remedy: 'Found one with: hfs_config serve',
			});
		}
		return this.#o.volfile(set);
	}

	/** While the server set changes, the mount in use is cut off; on an idle node of a large cluster until somebody needs it. */
	async #afterChange({progress}: ControlContext): Promise<void> {
		if (this.#o.node.switching.why !== undefined) await this.#atRest(progress);
	}

	/** A local directory is there at once. */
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
