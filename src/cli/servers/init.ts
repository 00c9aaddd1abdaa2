/** `hfs_config init [--from DIR]`: populates an empty config filesystem. */
import {constants} from 'node:fs';
import {lstat, open, readdir, readlink} from 'node:fs/promises';
import {join} from 'node:path';
import {EXIT, HekafsError} from '../../system/errors.ts';
import {encodeInitEntry, INIT_LIMITS, type InitEntry, isInitPath} from '../../cluster/api/control.ts';
import {parsePath} from '../../daemon/settings/config-values.ts';
import {type RegisterCommand, runOperation} from '../context.ts';

const refusalError = (message: string, remedy: string): HekafsError =>
	new HekafsError('HEKAFS_REFUSED', message, {remedy});

const utf8 = new TextDecoder('utf-8', {fatal: true});
/** Decodes a name or link target. The request is JSON, which cannot carry bytes that are not UTF-8. */
const decodeUtf8 = (bytes: Buffer, where: string): string => {
	try {
		return utf8.decode(bytes);
	} catch {
		throw refusalError(
			`a name or link target in ${where} is not UTF-8: ${bytes.toString('latin1').replaceAll(/[^ -~]/g, '?')}`,
			'Rename it, or copy it with cp after init.',
		);
	}
};

interface Budget {
	entries: number;
	bytes: number;
}

const consumeBudget = (budget: Budget, resource: keyof Budget, amount: number): void => {
	budget[resource] -= amount;
	if (budget[resource] < 0)
		throw refusalError(
			`the tree has more than ${INIT_LIMITS[resource]} ${resource}`,
			'Check that this is the right directory. Initialize with a smaller tree, then copy the rest with cp.',
		);
};

/** Never follows a symlink, never blocks on a FIFO, and reads no more than the budget. */
const readFileBounded = async (path: string, budget: Budget): Promise<Buffer> => {
	await using file = await open(path, constants.O_RDONLY | constants.O_NOFOLLOW | constants.O_NONBLOCK);
	const chunks: Buffer[] = [];
	for (;;) {
		const {bytesRead, buffer} = await file.read(Buffer.alloc(65_536), 0, 65_536, null);
		if (bytesRead === 0) return Buffer.concat(chunks);
		consumeBudget(budget, 'bytes', bytesRead);
		chunks.push(buffer.subarray(0, bytesRead));
	}
};

const readEntry = async (fullPath: string, path: string, budget: Budget): Promise<InitEntry> => {
	const stats = await lstat(fullPath);
	const {uid, gid} = stats;
	const mode = stats.mode & 0o7777;
	switch (stats.mode & constants.S_IFMT) {
		case constants.S_IFDIR:
			return {kind: 'dir', path, mode, uid, gid};
		case constants.S_IFREG:
			if (stats.size > budget.bytes) consumeBudget(budget, 'bytes', stats.size);
			return {kind: 'file', path, mode, uid, gid, content: await readFileBounded(fullPath, budget)};
		case constants.S_IFLNK:
			return {
				kind: 'symlink',
				path,
				uid,
				gid,
				target: decodeUtf8(await readlink(fullPath, {encoding: 'buffer'}), fullPath),
			};
		default:
			throw refusalError(
				`${fullPath} is not a regular file, directory or symbolic link`,
				'Move it out of the tree. Devices, FIFOs and sockets are not supported.',
			);
	}
};

const walk = async (base: string, path: string, budget: Budget, tree: InitEntry[]): Promise<void> => {
	const directory = path === '' ? base : join(base, path);
	const names = await readdir(directory, {encoding: 'buffer'});
	for (const name of names.map(bytes => decodeUtf8(bytes, directory)).sort()) {
		const child = path === '' ? name : `${path}/${name}`;
		if (!isInitPath(child))
			throw refusalError(
				`${join(base, child)} has a reserved name or is nested too deeply`,
				`The top-level names .hekafs, .meta and .glusterfs* are reserved, and the maximum depth is ${INIT_LIMITS.depth}. Move it out of the tree.`,
			);
		consumeBudget(budget, 'entries', 1);
		const entry = await readEntry(join(base, child), child, budget);
		tree.push(entry);
		if (entry.kind === 'dir') await walk(base, child, budget, tree);
	}
};

/**
 * Reads all entries below a directory, sorted by name, each directory before its contents.
 * @throws HekafsError HEKAFS_REFUSED if the tree is empty, too large or has an unsupported entry; HEKAFS_USAGE if it
 *   cannot be read.
 */
export const readTree = async (directory: string): Promise<InitEntry[]> => {
	const tree: InitEntry[] = [];
	try {
		await walk(directory, '', {entries: INIT_LIMITS.entries, bytes: INIT_LIMITS.bytes}, tree);
	} catch (error) {
		if (error instanceof HekafsError) throw error;
		throw new HekafsError('HEKAFS_USAGE', `cannot read the directory ${directory}`, {
			cause: error,
			remedy: 'Check that the --from directory exists and is readable.',
		});
	}
	if (tree.length === 0)
		throw refusalError(`${directory} is empty`, 'Omit --from to use the built-in initial tree.');
	return tree;
};

/** Registers `hfs_config init`. */
export const registerInit: RegisterCommand = (program, context) => {
	program
		.command('init')
		.description('Populate an empty filesystem with the initial files; refused if it is already populated')
		.option('--from <dir>', 'copy this directory instead of the built-in tree', parsePath)
		.addHelpText(
			'after',
			'\nExample: import an existing configuration\n  hfs_config init --from /root/config',
		)
		.action(
			context.wrapAction(async (options: {from?: string}) => {
				const tree =
					options.from === undefined ? undefined : (await readTree(options.from)).map(encodeInitEntry);
				await runOperation(context, '/v1/init', tree === undefined ? {} : {tree});
				return EXIT.ok;
			}),
		);
};
