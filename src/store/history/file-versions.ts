/** Lists the versions that the files at a path have had. Pure. */
import {S_IFREG} from '../../system/posix/statx.ts';
import {type BytePath, joinPath, splitNames} from '../../system/util/byte-path.ts';
import {type InodeAttributes, type InodeId, ROOT_INODE, type XattrList} from './events.ts';
import {hasType, isClosed} from './past-tree.ts';
import {findIndexBefore, type StoredContent, type TimelineEntry, type Timelines} from './timelines.ts';
import {toWallTime} from './wall-time.ts';

/** A closed version of a regular file. */
export interface PathVersion {
	readonly path: BytePath;
	/** When the path got this version, in cluster time. */
	readonly timeMs: number;
	/** The same moment in wall time. */
	readonly wallMs: number;
	/** When the path lost it, in cluster time; Infinity if it has not. */
	readonly untilMs: number;
	readonly inode: InodeId;
	/** The change that gave the path this version. */
	readonly origin: TimelineEntry;
	/** Whether the attributes or a part of the content come from a scan instead of a request. */
	readonly isScanned: boolean;
	readonly attributes: Omit<InodeAttributes, 'ctimeMs'>;
	readonly xattrs: XattrList;
	readonly content: StoredContent;
}

/** A period in which a path led to an inode. */
export interface PathPeriod {
	readonly path: BytePath;
	readonly inode: InodeId;
	/** The change with which the period began; undefined for the root. */
	readonly start: TimelineEntry | undefined;
	readonly untilMs: number;
}

/** Returns the entries that were in effect during a period, each with the change that made it visible at the path. */
export const clip = <T extends TimelineEntry>(timeline: readonly T[], {start, untilMs}: PathPeriod) => {
	const first = Math.max(0, findIndexBefore(timeline, start?.timeMs ?? 0));
	return timeline.slice(first, findIndexBefore(timeline, untilMs) + 1).map((entry, i) => ({
		entry,
		start: start !== undefined && start.timeMs > entry.timeMs ? start : entry,
		untilMs: Math.min(untilMs, timeline[first + i + 1]?.timeMs ?? Infinity),
	}));
};

/** Bounds the walk if a missing rename has left a directory inside itself. PATH_MAX, linux/limits.h. */
export const PATH_MAX = 4096;

/** Lists the versions of all files at or below a path, oldest first. */
export const listPathVersions = ({names, inodes, periods}: Timelines, top: BytePath): PathVersion[] => {
	const versions: PathVersion[] = [];
	const visit = (period: PathPeriod, [next, ...rest]: readonly BytePath[]): void => {
		const {path, inode} = period;
		if (next === undefined)
			for (const {entry, start, untilMs} of clip(inodes.get(inode) ?? [], period)) {
				const {attributes, content, xattrs} = entry;
				if (hasType(entry, S_IFREG) && isClosed(entry) && typeof content !== 'string')
					versions.push({
						path,
						inode,
						timeMs: start.timeMs,
						wallMs: toWallTime({periods}, start.timeMs),
						untilMs,
						origin: start,
						isScanned: entry.uid === undefined || content.isScanned === true,
						attributes: attributes!,
						xattrs,
						content,
					});
			}
		const entries = names.get(inode);
		if (entries === undefined || path.length > PATH_MAX) return;
		for (const name of next === undefined ? entries.keys() : [next])
			for (const {entry, start, untilMs} of clip(entries.get(name) ?? [], period))
				if (entry.inode !== null)
					visit({path: joinPath(path, name), inode: entry.inode, start, untilMs}, rest);
	};
	visit({path: '', inode: ROOT_INODE, start: undefined, untilMs: Infinity}, splitNames(top));
	return versions.sort((a, b) => a.timeMs - b.timeMs);
};
