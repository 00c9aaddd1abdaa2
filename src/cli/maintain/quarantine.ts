/** `hfs_config quarantine`: lists, shows, restores, accepts and removes the file versions set aside by split-brain repair. */
import {mkdtempSync, lstatSync, renameSync, rmSync, writeFileSync, type Stats} from 'node:fs';
import {tmpdir} from 'node:os';
import path from 'node:path';
import {type Command} from 'commander';
import * as z from 'zod';
import {EXIT, HekafsError} from '../../system/errors.ts';
import {decodeJson} from '../../membership/decode.ts';
import {ResolvedPath} from '../../system/backing/beneath.ts';
import {hasErrorCode} from '../../system/posix/errno.ts';
import {listArchive, unpackArchive} from '../../store/backup/archive.ts';
import {adjustDirectory, readInodeNumber} from '../../store/backup/copy-entry.ts';
import {fullPath, scanTree} from '../../store/tree/scan.ts';
import {escapePath} from '../../system/util/display-path.ts';
import {parseItem, type QuarantineItem} from '../../repair/quarantine/quarantine-item.ts';
import {toBytePath} from '../../system/util/byte-path.ts';
import {toRootRelativePath} from '../../system/util/paths.ts';
import {
	runOperation,
	type RegisterCommand,
	type CommandContext,
	printMessage,
	printResult,
	withoutOutput,
} from '../context.ts';
import {requireInHistory as requireKeptIn} from '../files/history.ts';
import {fetchStatus} from '../inspect/status.ts';
import {renderRows} from '../../system/util/text-table.ts';
import {invalidResponseError} from '../../cluster/api/control-client.ts';

const MAX_LINE_BYTES = 1024 * 1024;
const pieceSchema = z.object({piece: z.base64()});

const decodeItem = (line: string): QuarantineItem => {
	const item = parseItem(Buffer.from(line));
	if (item !== undefined) return item;
	throw invalidResponseError();
};

/** Formats the table of quarantined versions, one row each. */
export const formatQuarantine = (items: readonly QuarantineItem[]): string => {
	if (items.length === 0) return 'The quarantine is empty.\n';
	const rows = items.map(item => [
		item.id,
		item.path || '/',
		item.type,
		String(item.size),
		item.lost.address,
		item.kept.address,
		item.needsReview === true ? 'needed' : '-',
	]);
	return `${renderRows([['ID', 'PATH', 'TYPE', 'SIZE', 'LOST ON', 'KEPT FROM', 'REVIEW'], ...rows]).join('\n')}\n`;
};

/**
 * Formats the details of one quarantined version.
 * @param members The listing of its archive, one line per entry.
 */
export const formatQuarantineItem = (item: QuarantineItem, members: readonly string[]): string => {
	const {lost, kept, versions} = item;
	const rows: ReadonlyArray<readonly [string, string]> = [
		['path', item.path === '' ? '/' : item.path],
		['quarantined', item.time],
		['lost on', `${lost.address} (${lost.uuid})`],
		['kept from', `${kept.address} (${kept.uuid})`],
		['reason', item.why],
		['lost version', versions.lost ?? 'unknown'],
		['kept version', versions.kept ?? 'unknown'],
		['modified', item.modified],
	];
	return [...renderRows(rows), '', ...members, ''].join('\n');
};

/**
 * Appends a chunk to the local archive.
 * @throws HekafsError HEKAFS_NO_SPACE or HEKAFS_REFUSED if the write fails.
 */
const appendChunk = (archive: string, chunk: Buffer): void => {
	try {
		writeFileSync(archive, chunk, {flag: 'a', mode: 0o600});
	} catch (cause) {
		throw new HekafsError(
			hasErrorCode(cause, 'ENOSPC') ? 'HEKAFS_NO_SPACE' : 'HEKAFS_REFUSED',
			`cannot write ${archive}`,
			{
				cause,
				remedy: 'Free up space, or use another directory: TMPDIR=DIR hfs_config …',
			},
		);
	}
};

/** Downloads a version's archive to a private temporary file, calls `use`, and deletes the file. */
const withArchive = async <T>(
	context: CommandContext,
	id: string,
	use: (item: QuarantineItem, archive: string) => Promise<T>,
): Promise<T> => {
	const directory = mkdtempSync(path.join(tmpdir(), 'hekafs-quarantine-'));
	const archive = path.join(directory, 'version.tar.gz');
	let item: QuarantineItem | undefined;
	try {
		await runOperation(context, '/v1/quarantine', {action: 'read', id}, line => {
			const decoded = decodeJson(Buffer.from(line), pieceSchema, MAX_LINE_BYTES);
			if (decoded.ok) appendChunk(archive, Buffer.from(decoded.value.piece, 'base64'));
			else item = decodeItem(line);
		});
		if (item === undefined) throw new HekafsError('HEKAFS_PEER_INVALID', 'hekafsd returned no version');
		return await use(item, archive);
	} finally {
		rmSync(directory, {recursive: true, force: true});
	}
};

const refusalError = (message: string, remedy: string): HekafsError =>
	new HekafsError('HEKAFS_REFUSED', message, {remedy});

/** Rejects if replacing the file (an absolute path) would lose content that is not in the history. */
type HistoryCheck = (file: Buffer) => Promise<unknown>;

/**
 * Checks that the target is absent or may be replaced.
 * @param displayPath The target's path for messages.
 * @param replace Rejects if the existing file must not be replaced; undefined if nothing may be replaced.
 * @throws HekafsError HEKAFS_REFUSED if the target is in the way.
 */
const checkTarget = async (
	target: ResolvedPath,
	displayPath: string,
	item: QuarantineItem,
	replace: (() => Promise<unknown>) | undefined,
): Promise<void> => {
	const existing: Stats | undefined = lstatSync(target.full, {throwIfNoEntry: false});
	if (existing === undefined) return;
	if (existing.isDirectory() || item.type === 'directory')
		throw refusalError(
			`${displayPath} already exists`,
			'Move it away first, or choose another path with --to PATH.',
		);
	if (replace === undefined)
		throw refusalError(
			`${displayPath} already exists`,
			'Choose another path with --to PATH, or use --replace. The replaced file stays in the history.',
		);
	await replace();
};

/**
 * Resolves the target without following symbolic links.
 * @throws HekafsError HEKAFS_REFUSED if its parent directory is missing.
 */
const openTarget = (root: string, target: Buffer, displayPath: string): ResolvedPath => {
	try {
		return new ResolvedPath(root, target);
	} catch (error) {
		throw new HekafsError('HEKAFS_REFUSED', `the parent directory of ${displayPath} does not exist`, {
			cause: error,
			remedy: 'Create it, or choose another path with --to PATH. Symbolic links are not followed.',
		});
	}
};

/**
 * Restores a quarantined version: unpacks it in a directory that only root can enter, then renames it into place.
 * @param archive Path of the version's downloaded tar.gz.
 * @param root The mount point.
 * @returns The restored path, escaped for display.
 * @throws HekafsError HEKAFS_REFUSED if the target exists and may not be replaced, or its parent is missing.
 */
export const restoreQuarantined = async (
	item: QuarantineItem,
	archive: string,
	root: string,
	{to, replace}: {readonly to?: string | undefined; readonly replace?: HistoryCheck | undefined},
	signal: AbortSignal,
): Promise<string> => {
	const originalPath = Buffer.from(item.pathBytes, 'base64');
	const targetPath = to === undefined ? originalPath : Buffer.from(toRootRelativePath(to, root));
	const displayPath = path.join(root, escapePath(targetPath));
	using target = openTarget(root, targetPath, displayPath);
	// A directory that still exists lost only its owner, mode or attributes.
	const isMetadataOnly =
		item.kind === 'metadata' &&
		item.type === 'directory' &&
		to === undefined &&
		lstatSync(target.full, {throwIfNoEntry: false})?.isDirectory() === true;
	const ino = isMetadataOnly ? readInodeNumber(target.full) : 0n;
	const checkHistory = replace && (async () => replace(fullPath(root, toBytePath(targetPath))));
	if (!isMetadataOnly) await checkTarget(target, displayPath, item, checkHistory);
	// Stage in the root directory, where other users cannot swap the staging directory.
	const stagingDirectory = mkdtempSync(path.join(root, '.quarantine-'));
	try {
		await unpackArchive({file: archive, compression: 'gzip', signal}, stagingDirectory);
		const name = toBytePath(originalPath);
		const version = fullPath(stagingDirectory, name);
		if (isMetadataOnly)
			adjustDirectory(target.full, ino, version, (await scanTree(stagingDirectory, {signal})).get(name)!);
		else renameSync(version, target.full);
	} finally {
		rmSync(stagingDirectory, {recursive: true, force: true});
	}
	return displayPath;
};

const fetchItems = async (context: CommandContext): Promise<readonly QuarantineItem[]> => {
	const items: QuarantineItem[] = [];
	await runOperation(context, '/v1/quarantine', {action: 'list'}, line => items.push(decodeItem(line)));
	return items;
};

const registerList = (group: Command, context: CommandContext): void => {
	group
		.command('list')
		.description('List the quarantined versions')
		.addHelpText(
			'after',
			'\nExample: check whether a split brain discarded anything\n  hfs_config quarantine list',
		)
		.action(
			context.wrapAction(async () => {
				const items = await fetchItems(context);
				printResult(context, items, formatQuarantine(items));
				return EXIT.ok;
			}),
		);
};

const registerShow = (group: Command, context: CommandContext): void => {
	group
		.command('show')
		.description('Show why a version was quarantined and what it contains')
		.argument('<id>', 'an ID from `quarantine list`')
		.addHelpText('after', '\nExample: inspect a version\n  hfs_config quarantine show 20261127T120000Z-3f2a')
		.action(
			context.wrapAction(async (id: string) => {
				await withArchive(context, id, async (item, archive) => {
					const members = await listArchive({file: archive, compression: 'gzip', signal: context.signal});
					printResult(context, {...item, members}, formatQuarantineItem(item, members));
				});
				return EXIT.ok;
			}),
		);
};

const registerRestore = (group: Command, context: CommandContext): void => {
	group
		.command('restore')
		.description('Restore a version with its metadata; it also stays in the quarantine')
		.argument('<id>', 'an ID from `quarantine list`')
		.option('--to <path>', 'destination below the mount point (default: the original path)')
		.option('--replace', 'replace an existing file, which stays in the history')
		.addHelpText(
			'after',
			'\nExample: restore under another name, to compare both versions\n  hfs_config quarantine restore 20261127T120000Z-3f2a --to tenants/XYZZY/lost',
		)
		.action(
			context.wrapAction(async (id: string, options: {to?: string; replace?: boolean}) => {
				const {report} = await fetchStatus(context);
				const target = await withArchive(context, id, async (item, archive) =>
					restoreQuarantined(
						item,
						archive,
						report.mountpoint,
						{
							to: options.to,
							replace: options.replace === true ? async file => requireKeptIn(context, file) : undefined,
						},
						context.signal,
					),
				);
				if (options.to === undefined)
					await runOperation(withoutOutput(context), '/v1/quarantine', {action: 'accept', ids: [id]});
				printMessage(context, `Restored ${target}`);
				return EXIT.ok;
			}),
		);
};

const SELECTING_COMMANDS = {
	accept: {
		description: 'Confirm that versions may stay set aside, which ends the reason write-conflict',
		all: 'accept all versions',
		example: 'keep the present file',
		selection: '20261127T120000Z-3f2a',
	},
	purge: {
		description: 'Delete versions permanently',
		all: 'delete all versions',
		example: 'empty the quarantine',
		selection: '--all',
	},
} as const;

const registerSelecting = (group: Command, context: CommandContext, action: 'accept' | 'purge'): void => {
	const texts = SELECTING_COMMANDS[action];
	group
		.command(action)
		.description(texts.description)
		.argument('[id...]', 'IDs from `quarantine list`')
		.option('--all', texts.all)
		.addHelpText('after', `\nExample: ${texts.example}\n  hfs_config quarantine ${action} ${texts.selection}`)
		.action(
			context.wrapAction(async (ids: readonly string[], {all = false}: {all?: boolean}) => {
				if (all === ids.length > 0)
					throw new HekafsError('HEKAFS_USAGE', 'specify either version IDs or --all', {
						remedy: 'List them with: hfs_config quarantine list',
					});
				const known = (await fetchItems(context)).map(({id}) => id);
				const unknown = ids.find(id => !known.includes(id));
				if (unknown !== undefined)
					throw refusalError(
						`'${unknown}' is not in the quarantine`,
						'List the versions with: hfs_config quarantine list',
					);
				await runOperation(context, '/v1/quarantine', {action, ids: all ? known : ids});
				return EXIT.ok;
			}),
		);
};

/** Registers `hfs_config quarantine` and its subcommands. */
export const registerQuarantine: RegisterCommand = (program, context) => {
	const group = program
		.command('quarantine')
		.description('Manage the file versions set aside by split-brain repair')
		.helpCommand(false);
	for (const add of [registerList, registerShow, registerRestore]) add(group, context);
	for (const action of ['accept', 'purge'] as const) registerSelecting(group, context, action);
};
