/** Builds the listings of a `TreeAccess`. */
import {type TreeListing} from '../../src/store/tree/reader.ts';
import {S_IFDIR, S_IFREG, STATX, STATX_SIZE} from '../../src/system/posix/statx.ts';
import {assumeBytePath} from '../../src/system/util/byte-path.ts';

/** A name with its ctime in ms. */
export type FakeEntry = readonly [name: string, changedMs: number, isDirectory?: boolean];

/** The inode number of all entries. */
export const FAKE_INO = '0'.repeat(16);

export const fakeListing = (entries: readonly FakeEntry[]): TreeListing => ({
	statx: Buffer.alloc(STATX_SIZE),
	entries: new Map(
		entries.map(([name, changedMs, isDirectory = false]) => {
			const statx = Buffer.alloc(STATX_SIZE);
			statx.writeUInt16LE(isDirectory ? S_IFDIR : S_IFREG, STATX.mode);
			statx.writeBigInt64LE(BigInt(Math.floor(changedMs / 1000)), STATX.ctimeSec);
			return [assumeBytePath(name), {statx}];
		}),
	),
});
