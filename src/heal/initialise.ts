/**
 * `hfs_config init`: fills an empty config filesystem with a tree, all or nothing. The tree is built in a staging
 * directory, and its top-level entries are then moved into place without overwriting. This runs under the cluster
 * lock, so exactly one of two nodes succeeds. An intent file allows an interrupted run to be completed.
 */
import {errnoOf, requireMissing} from '../backing/backing.ts';
import {HekafsError} from '../errors.ts';
import {parseFilesystemId, parseNodeUuid} from '../membership/ids.ts';
import {type Member} from '../membership/report.ts';
import {initialTree, type InitialFile} from './initial-tree.ts';
import {MACHINERY, type Store} from './metadata.ts';

const topOf = (path: string): string => path.split('/', 1)[0]!;

/** Lists the root without the internal metadata. */
const contentOf = async (store: Store): Promise<readonly string[]> =>
	((await store.listAgain('')) ?? []).filter(name => name !== MACHINERY.directory);

const build = async (store: Store, base: string, tree: readonly InitialFile[]): Promise<void> => {
	await store.mkdir(MACHINERY.staging, 0o700);
	await store.mkdir(base, 0o700);
	for (const entry of tree) {
		const path = `${base}/${entry.path}`;
		if (entry.kind === 'dir') await store.mkdir(path, entry.mode);
		else if (entry.kind === 'symlink') await store.symlink(entry.target, path);
		else await store.writeAtomic(path, entry.content, entry.mode);
		if ((entry.uid ?? 0) !== 0 || (entry.gid ?? 0) !== 0)
			await store.chown(path, entry.uid ?? 0, entry.gid ?? 0);
	}
};

/** Lists the first five names for a message. */
const some = (names: readonly string[]): string =>
	`${names.toSorted().slice(0, 5).join(', ')}${names.length > 5 ? ', …' : ''}`;

/**
 * Moves the remaining staged entries into the root, without overwriting.
 * @throws HekafsError HEKAFS_POPULATED if a name is taken. The conflicting entry stays in the staging directory.
 */
const publish = async (store: Store, base: string): Promise<void> => {
	const taken: string[] = [];
	for (const name of (await store.listAgain(base)) ?? [])
		if (!(await store.moveNew(`${base}/${name}`, name))) taken.push(name);
	if (taken.length > 0)
		throw new HekafsError(
			'HEKAFS_POPULATED',
			`cannot complete the interrupted init: ${some(taken)} had been created meanwhile`,
			{
				remedy:
					'Move the conflicting entries away, run `hfs_config init` again to add what is missing, then move them back.',
			},
		);
	await store.remove(MACHINERY.staging, {recursive: true});
	await store.remove(MACHINERY.init);
};

/** Removes a tree with one call per entry, because a single recursive call on a large tree would miss its deadline. */
const removeTree = async (store: Store, path: string): Promise<void> => {
	try {
		await store.remove(path);
	} catch (error) {
		if (errnoOf(error) !== 'ENOTEMPTY') throw error;
		for (const name of (await store.listAgain(path)) ?? []) await removeTree(store, `${path}/${name}`);
		await store.remove(path);
	}
};

/** Completes or cleans up an interrupted init. Returns true if it completed one. */
const finishInterrupted = async (store: Store): Promise<boolean> => {
	const base = (await store.readAgain(MACHINERY.init, 256))?.toString('latin1').trim();
	if (base?.startsWith(`${MACHINERY.staging}/`) === true) {
		await publish(store, base);
		return true;
	}
	if (base === undefined) await requireMissing(store, MACHINERY.init);
	// This node holds the lock, so no other node is using the staging directory.
	await removeTree(store, MACHINERY.staging);
	return false;
};

/**
 * Publishes `tree` in an empty filesystem.
 * @param id Makes the name of the staging directory unique.
 * @returns The number of top-level entries.
 * @throws HekafsError HEKAFS_POPULATED if the filesystem has content; HEKAFS_BUSY if another node holds the lock.
 */
export const initialise = async (store: Store, tree: readonly InitialFile[], id: string): Promise<number> => {
	// Bootstrap creates this directory, but a local backend has no bootstrap.
	await store.mkdir(MACHINERY.directory, 0o700);
	if (!(await store.tryLock(MACHINERY.lock))) {
		throw new HekafsError('HEKAFS_BUSY', 'another node is initialising or changing the config filesystem', {
			remedy: 'Wait for it to finish, then check `hfs_config status`.',
		});
	}
	try {
		const finished = await finishInterrupted(store);
		const content = await contentOf(store);
		if (content.length > 0) {
			throw new HekafsError(
				'HEKAFS_POPULATED',
				`the config filesystem is already populated (it has ${some(content)})${finished ? '; an interrupted init has now been completed' : ''}`,
				{
					remedy:
						'init needs an empty filesystem. Copy your files in with ordinary tools, or remove the existing content first.',
				},
			);
		}
		const base = `${MACHINERY.staging}/init-${id}`;
		await build(store, base, tree);
		await store.writeAtomic(MACHINERY.init, `${base}\n`, 0o600);
		await publish(store, base).catch(async (error: unknown) => {
			// Nothing was published, so the next attempt can start from scratch.
			if ((await contentOf(store)).length === 0) await store.remove(MACHINERY.init);
			throw error;
		});
		return new Set(tree.map(entry => topOf(entry.path))).size;
	} finally {
		await store.unlock(MACHINERY.lock);
	}
};

/** Longer than any file of the initial tree. */
const INITIAL_MAX_BYTES = 64 * 1024;

/**
 * Whether the filesystem holds only the initial tree or a part of it, meaning that no setting was made. Any node names
 * and addresses are accepted.
 * @throws The errors of the mount.
 */
export const holdsInitialTreeOnly = async (
	store: Pick<Store, 'listAgain' | 'readAgain'>,
): Promise<boolean> => {
	const list = async (path: string): Promise<readonly string[]> => (await store.listAgain(path)) ?? [];
	const read = async (path: string): Promise<string | undefined> =>
		(await store.readAgain(path, INITIAL_MAX_BYTES))?.toString();
	try {
		const members: Array<Pick<Member, 'uuid' | 'addresses'>> = [];
		for (const name of await list('nodes')) {
			const uuid = parseNodeUuid(name);
			if (uuid === undefined) return false;
			const address = (await read(`nodes/${name}/address`))?.split('\n', 1) ?? [];
			members.push({uuid, addresses: [...address, ...(await list(`nodes/${name}/aliases`))]});
		}
		const filesystemId = parseFilesystemId((await read('filesystem'))?.trimEnd() ?? '');
		const tree = initialTree({filesystemId, servers: [], members});
		const paths = new Set([MACHINERY.directory, ...tree.map(({path}) => path)]);
		for (const name of await list('')) if (!paths.has(name)) return false;
		for (const entry of tree) {
			if (entry.kind === 'dir') {
				for (const name of await list(entry.path)) if (!paths.has(`${entry.path}/${name}`)) return false;
			} else if (entry.kind === 'file' && ((await read(entry.path)) ?? entry.content) !== entry.content)
				return false;
		}
		return true;
	} catch (error) {
		// Too long, a directory, or a symbolic link: not part of the initial tree.
		if (['EFBIG', 'EINVAL', 'ELOOP'].includes(errnoOf(error) ?? '')) return false;
		throw error;
	}
};
