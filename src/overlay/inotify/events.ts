/**
 * Converts other nodes' journal records into events to replay, and coalesces them.
 */
import {type JournalRecord} from '../../store/journal/format.ts';
import {type BytePath, toBytePath} from '../../system/util/byte-path.ts';
import {S_IFDIR, S_IFMT} from '../../system/posix/statx.ts';

/**
 * A change to replay. `appear`, `vanish` and `move` change directory entries. The others raise these inotify events:
 * - `modified`: MODIFY.
 * - `closed`: OPEN, CLOSE_WRITE.
 * - `written`: OPEN, MODIFY, CLOSE_WRITE.
 * - `attributes`: ATTRIB.
 */
export type ReplayEvent =
	| {readonly kind: 'appear'; readonly path: BytePath; readonly isDirectory: boolean}
	| {readonly kind: 'modified' | 'closed' | 'written' | 'attributes'; readonly path: BytePath}
	| {
			readonly kind: 'vanish';
			readonly path: BytePath;
			readonly isDirectory: boolean;
			readonly ino: string | null;
	  }
	| {readonly kind: 'move'; readonly path: BytePath; readonly to: BytePath; readonly isDirectory: boolean};

/** Converts a journal record into events. A failed operation has none. */
export const recordToEvents = ({
	operation,
	errno,
	path: bytes,
	to: toBytes,
	after,
}: JournalRecord): readonly ReplayEvent[] => {
	if (errno !== 0 || bytes === null) return [];
	const path = toBytePath(bytes);
	const to = toBytes === null ? path : toBytePath(toBytes);
	const isDirectory = after !== null && (after.mode & S_IFMT) === S_IFDIR;
	switch (operation) {
		case 'create':
			return [
				{kind: 'appear', path, isDirectory: false},
				{kind: 'closed', path},
			];
		case 'mkdir':
		case 'mknod':
		case 'symlink':
			return [{kind: 'appear', path, isDirectory: operation === 'mkdir'}];
		case 'link':
			return [
				{kind: 'attributes', path},
				{kind: 'appear', path: to, isDirectory: false},
			];
		case 'unlink':
		case 'rmdir':
			return [{kind: 'vanish', path, isDirectory: operation === 'rmdir', ino: after?.ino ?? null}];
		case 'rename':
			return [{kind: 'move', path, to, isDirectory}];
		case 'exchange':
			return [
				{kind: 'move', path, to, isDirectory},
				{kind: 'move', path: to, to: path, isDirectory},
			];
		case 'truncate':
			return [
				{kind: 'modified', path},
				{kind: 'closed', path},
			];
		case 'write':
			return [{kind: 'written', path}];
		case 'purge':
			return [];
		default:
			return [{kind: 'attributes', path}];
	}
};

/** Whether an event creates, removes or renames a directory entry. */
export const isEntryEvent = ({kind}: ReplayEvent): boolean =>
	kind === 'appear' || kind === 'vanish' || kind === 'move';

/** Returns the paths that an event affects: two for a rename, otherwise one. */
export const getEventPaths = (event: ReplayEvent): readonly BytePath[] =>
	event.kind === 'move' ? [event.path, event.to] : [event.path];

/** Drops repeated events for the same file, since a watcher reads the current content anyway. Preserves the order. */
const dropRepeats = (events: readonly ReplayEvent[]): readonly ReplayEvent[] => {
	/** By path: the kinds of events seen since the file got that name. */
	const kindsByPath = new Map<BytePath, Set<ReplayEvent['kind']>>();
	return events.filter(event => {
		if (isEntryEvent(event)) {
			for (const name of getEventPaths(event)) kindsByPath.delete(name);
			return true;
		}
		const kinds = kindsByPath.get(event.path) ?? new Set();
		kindsByPath.set(event.path, kinds);
		return !kinds.has(event.kind) && kinds.add(event.kind);
	});
};

interface NameOutcome {
	/** Whether the name existed before the batch. */
	readonly existedBefore: boolean;
	readonly last: ReplayEvent;
	/** The rename that moved the file away from this name. */
	readonly renamedBy?: ReplayEvent;
	/**
	 * The removal or replacement of the file that had the name before. A watcher of that file learns of its end only
	 * from this event.
	 */
	readonly removal?: ReplayEvent | undefined;
}

/**
 * Reduces events to the net effect on each name. Transient names are omitted, and a reused name reports its last file.
 */
const reduceToNetEffect = (events: readonly ReplayEvent[]): readonly ReplayEvent[] => {
	const names = new Map<BytePath, NameOutcome>();
	const recordOutcome = (name: BytePath, next: NameOutcome): void => {
		const known = names.get(name);
		const {last, renamedBy} = next;
		const existedBefore = known?.existedBefore ?? next.existedBefore;
		const isRemoval =
			existedBefore && renamedBy === undefined && (last.kind === 'vanish' || last.kind === 'move');
		// Reinsert, to order the names by their last event.
		names.delete(name);
		names.set(name, {...next, existedBefore, removal: known?.removal ?? (isRemoval ? last : undefined)});
	};
	for (const event of events) {
		const {path} = event;
		if (event.kind === 'move') {
			const {isDirectory, to} = event;
			recordOutcome(path, {
				existedBefore: true,
				last: {kind: 'vanish', path, isDirectory, ino: null},
				renamedBy: event,
			});
			recordOutcome(to, {existedBefore: true, last: event});
			continue;
		}
		const known = names.get(path)?.last;
		const isSubsumed =
			known !== undefined && !isEntryEvent(event) && (isEntryEvent(known) || known.kind === 'written');
		recordOutcome(path, {existedBefore: event.kind !== 'appear', last: isSubsumed ? known : event});
	}
	const isReported = ({existedBefore, last, renamedBy}: NameOutcome): boolean =>
		last.kind !== 'vanish' ||
		(existedBefore && (renamedBy?.kind !== 'move' || names.get(renamedBy.to)?.last !== renamedBy));
	return [...names.values()].flatMap((each): readonly ReplayEvent[] => {
		const {last, removal} = each;
		const {kind, path} = last;
		const isNewFile = kind === 'appear' && !last.isDirectory;
		return [
			// A rename already implies the removal of the file that it replaces.
			...(removal === undefined || removal === last || kind === 'move' ? [] : [removal]),
			...(isReported(each) ? [last] : []),
			...(isNewFile ? [{kind: 'written', path} as const] : []),
		];
	});
};

/** Up to this many events are replayed individually. */
const COALESCE_THRESHOLD = 256;

/** Coalesces a chronological batch: drops repetitions, and reduces a large batch to its net effect. */
export const coalesceEvents = (events: readonly ReplayEvent[]): readonly ReplayEvent[] => {
	const all = dropRepeats(events);
	return all.length <= COALESCE_THRESHOLD ? all : reduceToNetEffect(all);
};
