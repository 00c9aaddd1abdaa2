/** `hfs_config quarantine`: lists, shows, restores and removes versions that lost in a split brain. */
import {mkdtempSync, lstatSync, renameSync, rmSync, writeFileSync, type Stats} from 'node:fs';
import {tmpdir} from 'node:os';
import path from 'node:path';
import {type Command} from 'commander';
import * as z from 'zod';
import {EXIT, HekafsError} from '../errors.ts';
import {toJsonText} from '../http/answers.ts';
import {decodeJson} from '../membership/decode.ts';
import {ResolvedPath} from '../backing/beneath.ts';
import {isCode} from '../posix/errno.ts';
import {listArchive, unpackArchive} from '../backup/archive.ts';
import {adjustDirectory, inoAt} from '../backup/restore.ts';
import {fullPath, lookAt} from '../backup/scan.ts';
import {pathText} from '../journal/log.ts';
import {parseItem, type QuarantineItem} from '../repair/quarantine-item.ts';
import {pathFromRoot} from '../util/paths.ts';
import {operate, type AddCommand, type CommandContext} from './context.ts';
import {requireKept as requireKeptIn} from './history.ts';
import {fetchStatus} from './status.ts';
import {renderRows} from '../util/text-table.ts';

const MAX_LINE_BYTES = 1024 * 1024;
const pieceSchema = z.object({piece: z.base64()});

const itemOf = (line: string): QuarantineItem => {
	const item = parseItem(Buffer.from(line));
	if (item !== undefined) return item;
	throw new HekafsError('HEKAFS_PEER_INVALID', "hekafsd's line is not valid", {
		remedy: 'Use the hfs_config of the same version as hekafsd.',
	});
};

/** A row for each version, newest last. Pure. */
export const quarantineText = (items: readonly QuarantineItem[]): string =>
	items.length === 0
		? 'nothing is in the quarantine\n'
		: renderRows([
				['ID', 'PATH', 'TYPE', 'SIZE', 'LOST ON', 'KEPT FROM'].map(text => ({text})),
				...items.map(({id, path: file, type, size, lost, kept}) =>
					[id, file === '' ? '/' : file, type, String(size), lost.address, kept.address].map(text => ({
						text,
					})),
				),
			])
				.map(row => `${row}\n`)
				.join('');

/** All details of one version. Pure. */
export const itemText = (item: QuarantineItem, members: readonly string[]): string => {
	const {lost, kept, versions} = item;
	const rows: ReadonlyArray<readonly [string, string]> = [
		['path', item.path === '' ? '/' : item.path],
		['in quarantine since', item.time],
		['lost on', `${lost.address} (${lost.uuid})`],
		['kept from', `${kept.address} (${kept.uuid})`],
		['because', item.why],
		['its version', versions.lost ?? 'not known'],
		['the other version', versions.kept ?? 'not known'],
		['changed', item.modified],
	];
	return [...renderRows(rows.map(row => row.map(text => ({text})))), '', ...members, ''].join('\n');
};

/** @throws HekafsError HEKAFS_NO_SPACE, HEKAFS_REFUSED */
const addTo = (archive: string, piece: Buffer): void => {
	try {
		writeFileSync(archive, piece, {flag: 'a', mode: 0o600});
	} catch (cause) {
		throw new HekafsError(
			isCode(cause, 'ENOSPC') ? 'HEKAFS_NO_SPACE' : 'HEKAFS_REFUSED',
			`can't write ${archive}`,
			{
				cause,
				remedy: 'Make room there, or name another directory: TMPDIR=DIR hfs_config …',
			},
		);
	}
};

/** Fetches an archive into a file that only this user can read, and removes it after `use`. */
const withArchive = async <T>(
	context: CommandContext,
	id: string,
	use: (item: QuarantineItem, archive: string) => Promise<T>,
): Promise<T> => {
	const directory = mkdtempSync(path.join(tmpdir(), 'hekafs-quarantine-'));
	const archive = path.join(directory, 'version.tar.gz');
	let item: QuarantineItem | undefined;
	try {
		await operate(context, '/v1/quarantine', {action: 'read', id}, line => {
			const decoded = decodeJson(Buffer.from(line), pieceSchema, MAX_LINE_BYTES);
			if (decoded.ok) addTo(archive, Buffer.from(decoded.value.piece, 'base64'));
			else item = itemOf(line);
		});
		if (item === undefined) throw new HekafsError('HEKAFS_PEER_INVALID', 'hekafsd gave no version');
		return await use(item, archive);
	} finally {
		rmSync(directory, {recursive: true, force: true});
	}
};

const refuse = (message: string, remedy: string): HekafsError =>
	new HekafsError('HEKAFS_REFUSED', message, {remedy});

/** Rejects when what is at a path (absolute, as bytes) would be lost with its replacement. */
type RequireKept = (file: Buffer) => Promise<unknown>;

/**
 * @param shown the target's path, for people
 * @param replace undefined: nothing may be replaced
 * @throws HekafsError HEKAFS_REFUSED when something would be replaced that must not be
 */
const checkTarget = async (
	target: ResolvedPath,
	shown: string,
	item: QuarantineItem,
	replace: (() => Promise<unknown>) | undefined,
): Promise<void> => {
	const there: Stats | undefined = lstatSync(target.full, {throwIfNoEntry: false});
	if (there === undefined) return;
	if (there.isDirectory() || item.type === 'directory')
		throw refuse(`${shown} is there already`, 'Move it away first, or name another place: --to PATH');
	if (replace === undefined)
		throw refuse(
			`${shown} is there already`,
			'Name another place with --to PATH, or add --replace: what it replaces stays in its history.',
		);
	await replace();
};

/** @throws HekafsError HEKAFS_REFUSED when the target's directory is missing */
const openTarget = (root: string, target: Buffer, shown: string): ResolvedPath => {
	try {
		return new ResolvedPath(root, target);
	} catch (error) {
		throw new HekafsError('HEKAFS_REFUSED', `there is no directory for ${shown}`, {
			cause: error,
			remedy: 'Make it, or name another place: --to PATH. Symbolic links on the way are not followed.',
		});
	}
};

/**
 * Unpacks the version in a directory that only root can enter, then renames it into place.
 * @returns its path, for people
 */
export const putBack = async (
	item: QuarantineItem,
	archive: string,
	root: string,
	{to, replace}: {readonly to?: string | undefined; readonly replace?: RequireKept | undefined},
	signal: AbortSignal,
): Promise<string> => {
	const own = Buffer.from(item.pathBytes, 'base64');
	const wanted = to === undefined ? own : Buffer.from(pathFromRoot(to, root));
	const shown = path.join(root, pathText(wanted));
	using target = openTarget(root, wanted, shown);
	// A directory that still exists has lost only its owner, mode or attributes.
	const isAdjusted =
		item.kind === 'metadata' &&
		item.type === 'directory' &&
		to === undefined &&
		lstatSync(target.full, {throwIfNoEntry: false})?.isDirectory() === true;
	const ino = isAdjusted ? inoAt(target.full) : 0n;
	const requireKept = replace && (async () => replace(fullPath(root, wanted.toString('latin1'))));
	if (!isAdjusted) await checkTarget(target, shown, item, requireKept);
	// At the top, where users can't exchange it for another one meanwhile.
	const aside = mkdtempSync(path.join(root, '.quarantine-'));
	try {
		await unpackArchive(archive, 'gzip', aside, signal);
		const name = own.toString('latin1');
		const version = fullPath(aside, name);
		if (isAdjusted) adjustDirectory(target.full, ino, version, (await lookAt(aside, {signal})).get(name)!);
		else renameSync(version, target.full);
	} finally {
		rmSync(aside, {recursive: true, force: true});
	}
	return shown;
};

const fetchItems = async (context: CommandContext): Promise<readonly QuarantineItem[]> => {
	const items: QuarantineItem[] = [];
	await operate(context, '/v1/quarantine', {action: 'list'}, line => items.push(itemOf(line)));
	return items;
};

const addList = (group: Command, context: CommandContext): void => {
	group
		.command('list')
		.description('list the versions that are kept')
		.addHelpText('after', '\nExample: was anything lost in a split brain?\n  hfs_config quarantine list')
		.action(
			context.ends(async () => {
				const items = await fetchItems(context);
				context.terminal.out(context.json() ? toJsonText(items) : quarantineText(items));
				return EXIT.ok;
			}),
		);
};

const addShow = (group: Command, context: CommandContext): void => {
	group
		.command('show')
		.description('show why a version is there, and what is in it')
		.argument('<id>', 'as `quarantine list` shows it')
		.addHelpText(
			'after',
			'\nExample: which versions were there?\n  hfs_config quarantine show 20261127T120000Z-3f2a',
		)
		.action(
			context.ends(async (id: string) => {
				await withArchive(context, id, async (item, archive) => {
					const members = await listArchive(archive, 'gzip', context.signal);
					context.terminal.out(context.json() ? toJsonText({...item, members}) : itemText(item, members));
				});
				return EXIT.ok;
			}),
		);
};

const addRestore = (group: Command, context: CommandContext): void => {
	group
		.command('restore')
		.description('put a version back, with owner, mode, times and attributes; it stays in the quarantine')
		.argument('<id>', 'as `quarantine list` shows it')
		.option('--to <path>', 'below the mount point (default: where it was)')
		.option('--replace', 'also when there is a file: that stays in its history')
		.addHelpText(
			'after',
			'\nExample: beside the one that stayed, to compare them\n  hfs_config quarantine restore 20261127T120000Z-3f2a --to tenants/XYZZY/uid_range.lost',
		)
		.action(
			context.ends(async (id: string, options: {to?: string; replace?: boolean}) => {
				const {report} = await fetchStatus(context);
				const target = await withArchive(context, id, async (item, archive) =>
					putBack(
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
				const text = `restored as ${target}`;
				context.terminal.out(context.json() ? toJsonText({text}) : `${text}\n`);
				return EXIT.ok;
			}),
		);
};

const addPurge = (group: Command, context: CommandContext): void => {
	group
		.command('purge')
		.description('remove versions for good')
		.argument('[id...]', 'as `quarantine list` shows them')
		.option('--all', 'all that are there')
		.addHelpText('after', '\nExample: none of them is needed any more\n  hfs_config quarantine purge --all')
		.action(
			context.ends(async (ids: readonly string[], {all = false}: {all?: boolean}) => {
				if (all === ids.length > 0)
					throw new HekafsError('HEKAFS_USAGE', 'either versions are named, or --all', {
						remedy: 'List them with: hfs_config quarantine list',
					});
				const known = (await fetchItems(context)).map(({id}) => id);
				const unknown = ids.find(id => !known.includes(id));
				if (unknown !== undefined)
					throw refuse(
						`there is no '${unknown}' in the quarantine`,
						'List what there is with: hfs_config quarantine list',
					);
				await operate(context, '/v1/quarantine', {action: 'purge', ids: all ? known : ids});
				return EXIT.ok;
			}),
		);
};

export const addQuarantine: AddCommand = (program, context) => {
	const group = program
		.command('quarantine')
		.description('versions that lost in a split brain')
		.helpCommand(false);
	for (const add of [addList, addShow, addRestore, addPurge]) add(group, context);
};
