/** Identifies the versions of files by their content. */
import {type PathVersion} from './file-versions.ts';
import {type HistoryView} from './history.ts';

/** A version with the SHA-256 of its content. */
export type HashedVersion = PathVersion & {readonly hash: string};

/** Omits the versions whose content is damaged. */
export const addHashes = async (
	{loader}: HistoryView,
	versions: Iterable<PathVersion>,
): Promise<HashedVersion[]> => {
	const hashed: HashedVersion[] = [];
	for (const version of versions) {
		const hash = await loader.hash(version.content);
		if (hash !== undefined) hashed.push({...version, hash});
	}
	return hashed;
};
