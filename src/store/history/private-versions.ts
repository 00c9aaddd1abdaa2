/**
 * Decides which past versions are private. A file often gets its mode only after its content, so a version is public only
 * if every user could read it, and neither its file nor a later one at its path has been private since. Pure.
 */
import {S_IFDIR, S_IFREG} from '../../system/posix/statx.ts';
import {type BytePath, joinPath} from '../../system/util/byte-path.ts';
import {type InodeId, ROOT_INODE} from './events.ts';
import {clip, PATH_MAX, type PathPeriod} from './file-versions.ts';
import {hasType} from './past-tree.ts';
import {type InodeVersion, type Timelines, type TimeSpan} from './timelines.ts';

/** @param untilMs The cluster time up to which the path had that version. */
export type IsPrivateVersion = (path: BytePath, inode: InodeId, untilMs: number) => boolean;

const isSearchable = (entry: InodeVersion): boolean =>
	hasType(entry, S_IFDIR) && entry.content !== 'pruned' && (entry.attributes!.mode & 0o001) !== 0;

/** Walks the whole history, because a file may have been moved anywhere. */
export const findPrivateVersions = ({names, inodes}: Timelines): IsPrivateVersion => {
	/** When each was private for the last time. */
	const [byPath, byInode] = [new Map<string, number>(), new Map<string, number>()];
	const raise = (map: Map<string, number>, key: string, timeMs: number): void =>
		void map.set(key, Math.max(timeMs, map.get(key) ?? 0));
	/** @param closed When a directory above was not known to be searchable by all. */
	const visit = (period: PathPeriod, closed: readonly TimeSpan[]): void => {
		const {path, inode} = period;
		const states = clip(inodes.get(inode) ?? [], period);
		for (const {entry, start, untilMs} of states.filter(each => hasType(each.entry, S_IFREG))) {
			const ends = closed.flatMap(span =>
				span.fromMs < untilMs && span.untilMs > start.timeMs ? span.untilMs : [],
			);
			const endMs =
				(entry.attributes!.mode & 0o004) === 0 ? untilMs : Math.min(untilMs, Math.max(0, ...ends));
			raise(byInode, inode, endMs);
			// install(1) and tar(1) create each file as private, so only its last state counts against the earlier ones.
			if (endMs === period.untilMs) raise(byPath, path, endMs);
		}
		const entries = names.get(inode);
		if (entries === undefined || path.length > PATH_MAX) return;
		const own = [
			{fromMs: 0, untilMs: states[0]?.entry.timeMs ?? Infinity},
			...states.flatMap(({entry, untilMs}) => (isSearchable(entry) ? [] : [{fromMs: entry.timeMs, untilMs}])),
		];
		const below = [...closed, ...own];
		for (const [name, timeline] of entries)
			for (const {entry, start, untilMs} of clip(timeline, period))
				if (entry.inode !== null)
					visit({path: joinPath(path, name), inode: entry.inode, start, untilMs}, below);
	};
	visit({path: '', inode: ROOT_INODE, start: undefined, untilMs: Infinity}, []);
	return (path, inode, untilMs) => untilMs <= Math.max(byPath.get(path) ?? 0, byInode.get(inode) ?? Infinity);
};
