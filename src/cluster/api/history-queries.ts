/** Answers the requests of `hfs_config history`, `show`, `diff`, `restore` and `backup --at` from the history. */
import {setImmediate as nextTick} from 'node:timers/promises';
import {type PastTime, type PastTreeLine} from '../../deploy/plan/host.ts';
import {type HashedVersion, addHashes} from '../../store/history/hashed-versions.ts';
import {HekafsError} from '../../system/errors.ts';
import {listPathVersions, type PathVersion} from '../../store/history/file-versions.ts';
import {type History, type HistoryView, EXACT_WAIT_MS} from '../../store/history/history.ts';
import {
	buildPastTree,
	findCurrentInode,
	findTimeOfRecord,
	hasType,
	listLinkedOutside,
	type PastEntry,
	type PastTree,
	alignToRequest,
	selectUnchanged,
} from '../../store/history/past-tree.ts';
import {findPrivateVersions} from '../../store/history/private-versions.ts';
import {
	toWallTime,
	resolveWallTime,
	type ResolvedTime,
	wasSteppedWithin,
} from '../../store/history/wall-time.ts';
import {getContentSize} from '../../store/history/timelines.ts';
import {type Journal} from '../../store/journal/journal.ts';
import {displayPath} from '../../system/util/display-path.ts';
import {S_IFDIR} from '../../system/posix/statx.ts';
import {GRANT_UID} from '../../system/util/accounts.ts';
import {type BytePath, pathToBytes, toBytePath} from '../../system/util/byte-path.ts';
import {toRootRelativePath} from '../../system/util/paths.ts';
import {monotonicMs} from '../../system/util/steady-clock.ts';
import {type ControlContext, toAsciiJson} from './control.ts';
import {type ControlRequest} from './control-endpoints.ts';

/** A listing waits only for the events that a writer flushes on request, or every second. */
const LISTING_WAIT_MS = 1500;
/** Bounds the length of a line. */
const GAPS_MAX = 100;
/** A shorter hash prefix could match many versions. */
const MIN_DIGITS = 4;
/** Content bytes per line; base64 adds a third. */
const CHUNK_BYTES = 192 * 1024;
const LINES_PER_TICK = 500;

/** Rounds up, so that `--at` with the result includes the change. */
const formatTime = (timeMs: number): string => new Date(Math.ceil(timeMs)).toISOString();

const noHistoryError = (path: BytePath): HekafsError =>
	new HekafsError('HEKAFS_REFUSED', `there is no history of ${displayPath(path)}`, {
		remedy: 'For the limits of the history, run: hfs_config status. To see all changes, run: hfs_config log',
	});

type MarkedVersion = HashedVersion & {readonly isPrivate?: boolean};

/** Adds `isPrivate` if a request asks for it. */
const markPrivate = (
	{timelines}: HistoryView,
	versions: readonly HashedVersion[],
	{marksPrivate}: {readonly marksPrivate?: boolean | undefined},
): readonly MarkedVersion[] => {
	if (marksPrivate !== true) return versions;
	const isPrivate = findPrivateVersions(timelines);
	return versions.map(each => ({...each, isPrivate: isPrivate(each.path, each.inode, each.untilMs)}));
};

const versionToJson = ({hash, wallMs, origin, attributes, content, isPrivate}: MarkedVersion) => ({
	version: hash,
	time: formatTime(wallMs),
	counter: origin.counter,
	size: getContentSize(content),
	mode: attributes.mode & 0o7777,
	uid: attributes.uid,
	gid: attributes.gid,
	isPrivate,
	...(origin.uid !== undefined && {author: {node: origin.node, uid: origin.uid}}),
});

/**
 * Selects the newest version whose hash starts with a prefix of at least four digits.
 * @param isPublicOnly Whether a private version counts as missing. Another answer would reveal its hash digit by digit.
 * @throws HekafsError HEKAFS_REFUSED if the prefix matches no version or is ambiguous.
 */
const selectVersion = (
	versions: readonly MarkedVersion[],
	prefix: string,
	isPublicOnly = false,
): MarkedVersion => {
	const matching = versions.filter(
		({hash, isPrivate}) =>
			prefix.length >= MIN_DIGITS && hash.startsWith(prefix) && (!isPublicOnly || isPrivate === false),
	);
	const chosen = matching.at(-1);
	const remedy = 'List the versions with: hfs_config history PATH';
	if (chosen === undefined)
		throw new HekafsError(
			'HEKAFS_REFUSED',
			`version '${prefix}' is not in the history${isPublicOnly ? ', or is private' : ''}`,
			{remedy},
		);
	if (matching.some(({hash}) => hash !== chosen.hash))
		throw new HekafsError('HEKAFS_REFUSED', `version '${prefix}' is ambiguous`, {remedy});
	return chosen;
};

/** Lists the versions of one file. Of consecutive versions with the same content, only the last is returned. */
const listFileVersions = async (view: HistoryView, all: readonly PathVersion[], path: BytePath) => {
	const versions = await addHashes(
		view,
		all.filter(version => version.path === path),
	);
	// A scan that finds the same content again must not hide its author.
	const changes = versions.filter(
		({hash, origin}, i) => origin.uid !== undefined || versions[i - 1]?.hash !== hash,
	);
	return changes.filter(({hash}, i) => changes[i + 1]?.hash !== hash);
};

/** Builds a tree that consists of one version and its directories. */
const buildVersionTree = ({timelines}: HistoryView, version: HashedVersion): PastTree => {
	const {path, timeMs, attributes, xattrs, content} = version;
	const isAncestor = (entry: {readonly path: BytePath}): boolean =>
		entry.path === '' || path.startsWith(`${entry.path}/`);
	const directories = buildPastTree(timelines, path, timeMs + 1).entries.filter(
		entry => isAncestor(entry) && hasType(entry, S_IFDIR),
	);
	const file = {path, inode: '', attributes: {...attributes, ctimeMs: 0}, target: undefined, xattrs, content};
	return {entries: [...directories, file], inexact: [], gaps: []};
};

/** Lists the private files of a past tree. The version of one that was being written is older than the time. */
const listPrivate = ({timelines}: HistoryView, {entries}: PastTree, timeMs: number): BytePath[] => {
	const isPrivate = findPrivateVersions(timelines);
	return entries.flatMap(({path, inode, content, attributes}) =>
		content !== undefined && ((attributes.mode & 0o004) === 0 || isPrivate(path, inode, timeMs))
			? [path]
			: [],
	);
};

/** Dependencies of `HistoryQueries`. */
export interface HistoryQuerySources {
	readonly history: History;
	readonly journal: Pick<Journal, 'log'>;
	readonly mountpoint: string;
}

/** Each method throws as `History.read`, and HekafsError HEKAFS_REFUSED if the history lacks what was requested. */
export class HistoryQueries {
	readonly #sources: HistoryQuerySources;

	constructor(sources: HistoryQuerySources) {
		this.#sources = sources;
	}

	/**
	 * Sends one JSON object per version, oldest first. For a directory, sends the newest version of each file below it,
	 * with a printable `path` and the base64 `pathBytes`.
	 */
	async sendVersions(request: ControlRequest<'/v1/history'>, {line}: ControlContext): Promise<void> {
		const top = this.#resolve(request.path);
		const rows = await this.#sources.history.readSettled(top, LISTING_WAIT_MS, async view => {
			const all = listPathVersions(view.timelines, top);
			if (all.length === 0) throw noHistoryError(top);
			// The path may have been a file at one time and a directory at another. The more recent change decides.
			if (all.at(-1)!.path === top)
				return markPrivate(view, await listFileVersions(view, all, top), request).map(versionToJson);
			const newest = new Map(all.flatMap(version => (version.path === top ? [] : [[version.path, version]])));
			return markPrivate(view, await addHashes(view, newest.values()), request)
				.toSorted((a, b) => (a.path < b.path ? -1 : 1))
				.map(version => ({
					...versionToJson(version),
					path: displayPath(version.path),
					pathBytes: pathToBytes(version.path).toString('base64'),
					removed: findCurrentInode(view.timelines, version.path) === undefined || undefined,
				}));
		});
		const grants = rows.some(({author}) => author?.uid === GRANT_UID)
			? await this.#readGrantAuthors()
			: undefined;
		for (const {author, ...row} of rows) {
			const name = grants?.get(`${author?.node ?? ''} ${row.counter ?? ''}`);
			line(JSON.stringify({...row, author: author && {...author, name}}));
		}
	}

	/** Sends the content of a version as lines `{"piece": BASE64}`, and then the version with its `path`. */
	async sendVersion(request: ControlRequest<'/v1/version'>, {line}: ControlContext): Promise<void> {
		const path = this.#resolve(request.path);
		const {version, content} = await this.#sources.history.read(LISTING_WAIT_MS, async view => {
			const found = await this.#findVersion(view, path, request);
			return {version: found, content: await view.loader.read(found.content)};
		});
		if (content === undefined)
			throw new HekafsError('HEKAFS_STATE_INVALID', `the content of version ${version.hash} is damaged`, {
				remedy: 'Run hfs_config scrub, or choose another version: hfs_config history PATH',
			});
		for (let at = 0; at < content.length; at += CHUNK_BYTES)
			line(JSON.stringify({piece: content.subarray(at, at + CHUNK_BYTES).toString('base64')}));
		line(JSON.stringify({...versionToJson(version), path: pathToBytes(path).toString()}));
	}

	/** Sends a path as it was at a past time, as `PastTreeLine`s. */
	async sendPastTree(
		request: ControlRequest<'/v1/past-tree'>,
		{line, drain, progress, signal}: ControlContext,
	): Promise<void> {
		const {history} = this.#sources;
		const path = this.#resolve(request.path);
		const {at} = request;
		// An age counts from the request, and not from the end of the scan.
		const requestMs = monotonicMs();
		progress('comparing the history with the current files');
		// The scan also finds unrecorded changes, which make the past uncertain.
		const unreadable = history.isWritable ? await history.scan(path, EXACT_WAIT_MS, signal) : [];
		progress('reading the history');
		let sent = 0;
		const send = async (each: PastTreeLine): Promise<void> => {
			line(toAsciiJson(each));
			await drain?.();
			// Encoding a large tree at once would stall the control loop.
			if (each.kind === 'content' || ++sent % LINES_PER_TICK === 0) await nextTick();
		};
		let attempts = 0;
		const lines = await history.read(EXACT_WAIT_MS, async view => {
			if (attempts++ > 0) await send({kind: 'restart'});
			const version = 'version' in at ? await this.#findVersion(view, path, at) : undefined;
			const {timeMs, isRepeated} =
				'version' in at
					? {timeMs: Math.ceil(version!.timeMs), isRepeated: false}
					: await this.#resolveTime(view, at, requestMs);
			const periods = [...view.timelines.periods, history.clock.describePeriod()];
			const toWall = (clusterMs: number): number => toWallTime({periods}, clusterMs);
			const treeMs = version ? timeMs : alignToRequest(view.timelines, timeMs);
			const tree = version ? buildVersionTree(view, version) : buildPastTree(view.timelines, path, treeMs);
			const present = buildPastTree(view.timelines, path, Infinity);
			const unchanged = request.omitsUnchanged === true ? selectUnchanged(tree, present) : undefined;
			const inexact = [...tree.inexact];
			for (const entry of tree.entries) {
				signal.throwIfAborted();
				const encoded = await encodeEntry(view, entry, unchanged?.has(entry) === true);
				if (encoded === undefined)
					inexact.push({path: entry.path, cause: 'unrecorded', isOmitted: true, isUnchanged: false});
				else for (const each of encoded) await send(each);
			}
			const unsaved = [
				...present.inexact,
				...unreadable.map(
					each => ({path: each, cause: 'unrecorded', isOmitted: true, isUnchanged: true}) as const,
				),
			];
			return [
				...inexact.map(each => ({kind: 'inexact', ...each}) as const),
				...(request.marksPrivate === true ? listPrivate(view, tree, treeMs) : []).map(
					each => ({kind: 'private', path: each}) as const,
				),
				...unsaved.map(each => ({kind: 'unsaved', ...each}) as const),
				...listLinkedOutside(view.timelines, path, version ? Infinity : timeMs).map(
					each => ({kind: 'linked', path: each}) as const,
				),
				{
					kind: 'summary',
					path,
					timeMs: toWall(timeMs),
					isRepeated,
					gaps: tree.gaps
						.slice(0, GAPS_MAX)
						.map(gap => ({...gap, fromMs: toWall(gap.fromMs), untilMs: toWall(gap.untilMs)})),
				} as const,
			];
		});
		for (const each of lines) line(toAsciiJson(each));
	}

	/** The history has only a UID. Returns the authors of the records of grants, by node and counter. */
	async #readGrantAuthors(): Promise<Map<string, string | undefined>> {
		const lines = await this.#sources.journal.log({uid: GRANT_UID});
		return new Map(
			lines.flatMap(each =>
				each.kind === 'record'
					? [[`${each.node} ${each.record.counter}`, each.record.transaction?.author]]
					: [],
			),
		);
	}

	#resolve(given: string): BytePath {
		return toBytePath(Buffer.from(toRootRelativePath(given, this.#sources.mountpoint)));
	}

	async #findVersion(
		view: HistoryView,
		path: BytePath,
		request: Omit<ControlRequest<'/v1/version'>, 'path'>,
	): Promise<MarkedVersion> {
		const versions = await listFileVersions(view, listPathVersions(view.timelines, path), path);
		if (versions.length === 0) throw noHistoryError(path);
		return selectVersion(
			markPrivate(view, versions, request),
			request.version.toLowerCase(),
			request.isPublicOnly,
		);
	}

	/** @param requestMs When the request arrived, as `monotonicMs`. */
	async #resolveTime({timelines}: HistoryView, at: PastTime, requestMs: number): Promise<ResolvedTime> {
		const {beginMs} = timelines;
		if (beginMs === undefined)
			throw new HekafsError(
				'HEKAFS_REFUSED',
				'the history has not begun, because no scan of the tree has succeeded',
				{
					remedy: 'It begins once writes are allowed. Run: hfs_config status',
				},
			);
		const {clock} = this.#sources.history;
		const nowMs = requestMs + clock.update();
		const wallMs = 'ageMs' in at ? nowMs - clock.leadMs - at.ageMs : at.timeMs;
		if ('ageMs' in at && wasSteppedWithin(timelines, at.ageMs, clock.describePeriod()))
			throw new HekafsError(
				'HEKAFS_REFUSED',
				"cannot use that age, because the servers' clocks were stepped since",
				{remedy: 'Give a line of `hfs_config log`, or a time from `hfs_config history`.'},
			);
		const resolved = resolveWallTime(timelines, wallMs, clock.describePeriod());
		let {timeMs} = resolved;
		if ('node' in at) {
			const records = (
				await this.#sources.journal.log({node: at.node, sinceMs: at.timeMs, locks: true})
			).flatMap(each => (each.kind === 'record' && each.timeMs === at.timeMs ? [each.record] : []));
			timeMs = Math.min(
				...records.map(({counter}) => findTimeOfRecord(timelines, at.node, counter) ?? Infinity),
			);
			if (timeMs === Infinity)
				throw new HekafsError(
					'HEKAFS_REFUSED',
					'the history has no change that belongs to this entry of the log',
					{
						remedy:
							'The request may have failed, or its version was pruned. Give another entry, or only its time.',
					},
				);
		} else if (timeMs > nowMs + 1)
			throw new HekafsError('HEKAFS_REFUSED', `${new Date(wallMs).toISOString()} is in the future`, {
				remedy: `The time of the config servers is ${formatTime(nowMs - clock.leadMs)}. Check the time zone, or give an age such as '10 minutes ago'.`,
			});
		if (timeMs > beginMs)
			return {timeMs, isRepeated: resolved.isRepeated && !('ageMs' in at || 'node' in at)};
		throw new HekafsError(
			'HEKAFS_REFUSED',
			`the history begins at ${formatTime(toWallTime(timelines, beginMs))}`,
			{
				remedy:
					'Give a later time, or restore a backup. For older versions of a file, try: hfs_config history PATH',
			},
		);
	}
}

/** Returns undefined if the content is damaged. */
const encodeEntry = async (
	{loader}: HistoryView,
	{content, ...entry}: PastEntry,
	omitsContent: boolean,
): Promise<readonly PastTreeLine[] | undefined> => {
	const hash = omitsContent ? await loader.hash(content!) : undefined;
	if (hash !== undefined)
		return [
			{kind: 'entry', ...entry, attributes: {...entry.attributes, size: getContentSize(content!)}, hash},
		];
	const bytes = content === undefined ? Buffer.alloc(0) : await loader.read(content);
	if (bytes === undefined) return undefined;
	const lines: PastTreeLine[] = [{kind: 'entry', ...entry}];
	for (let at = 0; at < bytes.length; at += CHUNK_BYTES)
		lines.push({kind: 'content', piece: bytes.subarray(at, at + CHUNK_BYTES).toString('base64')});
	return lines;
};
