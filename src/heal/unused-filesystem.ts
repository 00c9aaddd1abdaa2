/** Recognizes a filesystem in which nothing was changed after `hfs_config init`. */
import {getCauseErrno} from '../system/backing/backing.ts';
import {parseFilesystemId, parseNodeUuid} from '../membership/ids.ts';
import {type Member} from '../membership/report.ts';
import {buildInitialTree} from './initial-tree.ts';
import {INTERNAL_METADATA, type MetadataStore} from './metadata.ts';

/** Longer than any file of the initial tree. */
const INITIAL_MAX_BYTES = 64 * 1024;

/**
 * Whether the filesystem holds only the initial tree or a part of it, meaning that no setting was made. Any node names
 * and addresses are accepted.
 * @throws The errors of the mount.
 */
export const holdsInitialTreeOnly = async (
	store: Pick<MetadataStore, 'listCached' | 'readCached'>,
): Promise<boolean> => {
	const list = async (path: string): Promise<readonly string[]> => (await store.listCached(path)) ?? [];
	const read = async (path: string): Promise<string | undefined> =>
		(await store.readCached(path, INITIAL_MAX_BYTES))?.toString();
	try {
		const members: Array<Pick<Member, 'uuid' | 'addresses'>> = [];
		for (const name of await list('nodes')) {
			const uuid = parseNodeUuid(name);
			if (uuid === undefined) return false;
			const address = (await read(`nodes/${name}/address`))?.split('\n', 1) ?? [];
			members.push({uuid, addresses: [...address, ...(await list(`nodes/${name}/aliases`))]});
		}
		const filesystemId = parseFilesystemId((await read('filesystem'))?.trimEnd() ?? '');
		const tree = buildInitialTree({filesystemId, servers: [], members});
		const paths = new Set([INTERNAL_METADATA.directory, ...tree.map(({path}) => path)]);
		for (const name of await list('')) if (!paths.has(name)) return false;
		for (const entry of tree) {
			if (entry.kind === 'dir') {
				for (const name of await list(entry.path)) if (!paths.has(`${entry.path}/${name}`)) return false;
			} else if (((await read(entry.path)) ?? entry.content) !== entry.content) return false;
		}
		return true;
	} catch (error) {
		// Too long, a directory, or a symbolic link: not part of the initial tree.
		if (['EFBIG', 'EINVAL', 'ELOOP'].includes(getCauseErrno(error) ?? '')) return false;
		throw error;
	}
};
