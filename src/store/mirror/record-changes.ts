/** Turns a journal record into the names and inodes that it may have changed. Pure. */
import {toBytePath} from '../../system/util/byte-path.ts';
import {type JournalRecord} from '../journal/format.ts';
import {type ChangeLocation} from './apply-changes.ts';
import {type RemoteChange} from './dirty-queue.ts';

const parseIno = (ino: string | null | undefined): bigint => BigInt(`0x${ino ?? 0}`);

/** A request that failed counts too, because it may have had an effect. */
export const toChanges = ({operation, path, to, errno, inodes}: JournalRecord): readonly RemoteChange[] => {
	const [file, directory, toDirectory] = inodes ?? [];
	const isRenamed = operation === 'rename' || operation === 'exchange';
	const changes: RemoteChange[] = file == null ? [] : [{path, file: parseIno(file)}];
	for (const [name, parent] of [
		[path, directory],
		[to, toDirectory],
	] as const) {
		// A successful change of a name whose path is unknown requires a full scan.
		const isChanged =
			parent == null ? name !== null && (file == null || name === to) : name !== null || errno === 0;
		if (isChanged) changes.push({path: name, directory: parseIno(parent), isRenamed});
	}
	return changes;
};

/** Returns the same changes in the form that `listPaths` takes. */
export const locateChanges = (record: JournalRecord): readonly ChangeLocation[] =>
	toChanges(record).map(({path, file = 0n, directory = 0n}) => ({
		path: path && toBytePath(path),
		file,
		directory,
	}));
