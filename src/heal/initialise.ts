/**
 * `hfs_config init`: fills an empty config filesystem with a tree, all or nothing. The tree is built in a staging
 * directory, and its top-level entries are then moved into place without overwriting. This runs under the cluster
 * lock, so exactly one of two nodes succeeds. An intent file allows an interrupted run to be completed.
 */
import {getCauseErrno, confirmMissing} from '../system/backing/backing.ts';
import {HekafsError} from '../system/errors.ts';
import {parseFilesystemId, parseNodeUuid} from '../membership/ids.ts';
import {type Member} from '../membership/report.ts';
import {buildInitialTree, type InitialFile} from './initial-tree.ts';
import {INTERNAL_METADATA, type MetadataStore} from './metadata.ts';

const topLevelName = (path: string): string => path.split('/', 1)[0]!;

/** Lists the root without the internal metadata. */
const listUserEntries = async (store: MetadataStore): Promise<readonly string[]> =>
	((await store.listCached('')) ?? []).filter(name => name !== INTERNAL_METADATA.directory);

/** Receives the number of entries written so far, after every `PROGRESS_STEP` of them. */
type InitProgress = (done: number) => void;

const PROGRESS_STEP = 100;
/** One call must meet its deadline even if the servers' disks are slow. */
const FILES_AT_ONCE = 8;

/** Nothing reads the staging directory before the intent file exists, so its files need no temporary names. */
const stageTree = async (
	store: MetadataStore,
	base: string,
	tree: readonly InitialFile[],
	progress: InitProgress,
): Promise<void> => {
	await store.mkdir(INTERNAL_METADATA.staging, 0o700);
	await store.mkdir(base, 0o700);
	const staged = tree.map(entry => ({...entry, path: `${base}/${entry.path}`}));
	let done = 0;
	const finish = async (entries: readonly InitialFile[]): Promise<void> => {
		for (const {path, uid = 0, gid = 0} of entries) {
			if (uid !== 0 || gid !== 0) await store.chown(path, uid, gid);
			if (++done % PROGRESS_STEP === 0) progress(done);
		}
	};
	for (const entry of staged) {
		if (entry.kind === 'file') continue;
		await (entry.kind === 'dir'
			? store.mkdir(entry.path, entry.mode)
			: store.symlink(entry.target, entry.path));
		await finish([entry]);
	}
	const files = staged.filter(entry => entry.kind === 'file');
	const batches = Math.ceil(files.length / FILES_AT_ONCE);
	for (let batch = 0; batch < batches; batch++) {
		// The kernel creates one file at a time in each directory, so a batch takes files from all over the tree.
		const some = files.filter((_, i) => i % batches === batch);
		await store.createFiles(some);
		await finish(some);
	}
};

/** Lists the first five names for a message. */
const summarizeNames = (names: readonly string[]): string =>
	`${names.toSorted().slice(0, 5).join(', ')}${names.length > 5 ? ', …' : ''}`;

/**
 * Moves the remaining staged entries into the root, without overwriting.
 * @throws HekafsError HEKAFS_POPULATED if a name is taken. The conflicting entry stays in the staging directory.
 */
const publish = async (store: MetadataStore, base: string): Promise<void> => {
	const taken: string[] = [];
	for (const name of (await store.listCached(base)) ?? [])
		if (!(await store.renameNoReplace(`${base}/${name}`, name))) taken.push(name);
	if (taken.length > 0)
		throw new HekafsError(
			'HEKAFS_POPULATED',
			`cannot complete the interrupted init: ${summarizeNames(taken)} had been created meanwhile`,
			{
				remedy:
					'Move the conflicting entries away, run `hfs_config init` again to add what is missing, then move them back.',
			},
		);
	await store.remove(INTERNAL_METADATA.staging, {recursive: true});
	await store.remove(INTERNAL_METADATA.init);
};

/** Removes a tree with one call per entry, because a single recursive call on a large tree would miss its deadline. */
const removeTree = async (store: MetadataStore, path: string): Promise<void> => {
	try {
		await store.remove(path);
	} catch (error) {
		if (getCauseErrno(error) !== 'ENOTEMPTY') throw error;
		for (const name of (await store.listCached(path)) ?? []) await removeTree(store, `${path}/${name}`);
		await store.remove(path);
	}
};

/** Completes or cleans up an interrupted init. Returns true if it completed one. */
const finishInterrupted = async (store: MetadataStore): Promise<boolean> => {
	const base = (await store.readCached(INTERNAL_METADATA.init, 256))?.toString('latin1').trim();
	if (base?.startsWith(`${INTERNAL_METADATA.staging}/`) === true) {
		await publish(store, base);
		return true;
	}
	if (base === undefined) await confirmMissing(store, INTERNAL_METADATA.init);
	// This node holds the lock, so no other node is using the staging directory.
	await removeTree(store, INTERNAL_METADATA.staging);
	return false;
};

/**
 * Publishes `tree` in an empty filesystem.
 * @param id Makes the name of the staging directory unique.
 * @returns The number of top-level entries.
 * @throws HekafsError HEKAFS_POPULATED if the filesystem has content; HEKAFS_BUSY if another node holds the lock.
 */
export const initialise = async (
	store: MetadataStore,
	tree: readonly InitialFile[],
	id: string,
	progress: InitProgress = () => undefined,
): Promise<number> => {
	// Bootstrap creates this directory, but a local backend has no bootstrap.
	await store.mkdir(INTERNAL_METADATA.directory, 0o700);
	if (!(await store.tryLock(INTERNAL_METADATA.lock))) {
		throw new HekafsError('HEKAFS_BUSY', 'another node is initialising or changing the config filesystem', {
			remedy: 'Wait for it to finish, then check `hfs_config status`.',
		});
	}
	try {
		const finished = await finishInterrupted(store);
		const content = await listUserEntries(store);
		if (content.length > 0) {
			throw new HekafsError(
				'HEKAFS_POPULATED',
				`the config filesystem is already populated (it has ${summarizeNames(content)})${finished ? '; an interrupted init has now been completed' : ''}`,
				{
					remedy:
						'init needs an empty filesystem. Copy your files in with ordinary tools, or remove the existing content first.',
				},
			);
		}
		const base = `${INTERNAL_METADATA.staging}/init-${id}`;
		await stageTree(store, base, tree, progress);
		await store.writeAtomic(INTERNAL_METADATA.init, `${base}\n`, 0o600);
		await publish(store, base).catch(async (error: unknown) => {
			// Nothing was published, so the next attempt can start from scratch.
			if ((await listUserEntries(store)).length === 0) await store.remove(INTERNAL_METADATA.init);
			throw error;
		});
		return new Set(tree.map(entry => topLevelName(entry.path))).size;
	} finally {
		await store.unlock(INTERNAL_METADATA.lock);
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
			} else if (entry.kind === 'file' && ((await read(entry.path)) ?? entry.content) !== entry.content)
				return false;
		}
		return true;
	} catch (error) {
		// Too long, a directory, or a symbolic link: not part of the initial tree.
		if (['EFBIG', 'EINVAL', 'ELOOP'].includes(getCauseErrno(error) ?? '')) return false;
		throw error;
	}
};
