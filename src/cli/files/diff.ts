/** `hfs_config diff`: compares a past state or a version of a file with the present or with another version, using diff(1). */
import {spawnSync} from 'node:child_process';
import {mkdtempSync, readFileSync, readlinkSync, rmSync, writeFileSync} from 'node:fs';
import {tmpdir} from 'node:os';
import path from 'node:path';
import {type ScannedFile} from '../../store/backup/scan.ts';
import {ResolvedPath} from '../../system/backing/beneath.ts';
import {EXIT, type ExitCode, HekafsError} from '../../system/errors.ts';
import {toJsonText} from '../../cluster/api/responses.ts';
import {displayPath} from '../../store/journal/log.ts';
import {type BytePath, pathToBytes} from '../../system/util/byte-path.ts';
import {toRootRelativePath} from '../../system/util/paths.ts';
import {type RegisterCommand, type CommandContext} from '../context.ts';
import {type Proposal} from './commit.ts';
import {fetchVersion, resolvePathArgument, lstatOrNull, shortenHash} from './history.ts';
import {fetchPastFiles, formatInexact} from './past-files.ts';
import {actionToJson, planPastRestore, formatAction, listParents} from './past-plan.ts';
import {hasErrorCode} from '../../system/posix/errno.ts';
import {O} from '../../system/posix/files.ts';
import {AT_HELP, resolveAt} from './past-time.ts';
import {fetchStatus} from '../inspect/status.ts';
import {type Colour, type Paint, createPainter} from '../terminal.ts';

const VERSION_SUFFIX = /@([0-9a-f]+|-\d+)$/i;

/** One side of a comparison: a version's content, or the path of a current file. */
interface DiffSide {
	readonly label: string;
	readonly source: Buffer | string;
}

const loadVersion = async (context: CommandContext, spec: string): Promise<DiffSide & {file: string}> => {
	const {content, file, version} = await fetchVersion(context, spec);
	return {label: `${version.path}@${shortenHash(version.version)}`, source: content, file};
};

const locateCurrent = async (context: CommandContext, given: string): Promise<DiffSide> => {
	const {mountpoint} = (await fetchStatus(context)).report;
	const label = toRootRelativePath(given, mountpoint);
	const file = path.join(mountpoint, label);
	const stats = lstatOrNull(file);
	// diff(1) would block on a FIFO.
	if (stats?.isFile() === false)
		throw new HekafsError('HEKAFS_REFUSED', `${file} is not a regular file`, {
			remedy: 'To print an earlier version, run: hfs_config show PATH@VERSION',
		});
	return {label, source: stats === null ? '/dev/null' : file};
};

/** Runs `diff -u`. The old side goes to its standard input; a version on the new side needs a private temporary file. */
const runDiff = (from: DiffSide, to: DiffSide): Buffer => {
	let directory: string | undefined;
	try {
		let newFile = to.source;
		if (typeof newFile !== 'string') {
			directory = mkdtempSync(path.join(tmpdir(), 'hekafs-diff-'));
			newFile = path.join(directory, 'new');
			writeFileSync(newFile, to.source, {mode: 0o600});
		}
		const args = ['-u', '--label', from.label, '--label', to.label, '--', '-', newFile];
		const {error, status, stdout, stderr} = spawnSync('diff', args, {
			input: from.source,
			encoding: 'buffer',
			maxBuffer: Infinity,
		});
		// diff exits without reading the rest of a binary file that differs.
		if ((error !== undefined && !hasErrorCode(error, 'EPIPE')) || status === null || status > 1)
			throw new HekafsError('HEKAFS_PROGRAM_FAILED', `diff failed: ${String(stderr)}`, {cause: error});
		return stdout;
	} finally {
		if (directory !== undefined) rmSync(directory, {recursive: true, force: true});
	}
};

const LINE_COLOURS: Readonly<Record<string, Colour>> = {'-': 'red', '+': 'green', '@': 'cyan'};

/** Colours a unified diff as git does. Works on bytes, because the files need not be UTF-8. */
const colourDiff = (diff: Buffer, paint: Paint): Buffer => {
	const lines = diff
		.toString('latin1')
		.split('\n')
		.map((line, index) => {
			const colour = index < 2 ? 'bold' : LINE_COLOURS[line.charAt(0)];
			return colour === undefined || line === '' ? line : paint(colour, line);
		});
	return Buffer.from(lines.join('\n'), 'latin1');
};

const describeEntry = (entry: ScannedFile | undefined): string =>
	entry === undefined
		? 'absent'
		: `${entry.kind} ${entry.mode.toString(8).padStart(4, '0')} ${entry.uid}:${entry.gid}`;

/** Returns the content of a file or the target of a link; nothing for any other entry. */
export const readEntryContent = (root: string, file: BytePath, entry: ScannedFile | undefined): Buffer => {
	if (entry?.kind !== 'file' && entry?.kind !== 'symlink') return Buffer.alloc(0);
	using resolved = new ResolvedPath(root, pathToBytes(file));
	if (entry.kind === 'symlink')
		return Buffer.concat([readlinkSync(resolved.full, 'buffer'), Buffer.from('\n')]);
	// Cast: node:fs also accepts numeric flags.
	return readFileSync(resolved.full, {flag: (O.RDONLY | O.NOFOLLOW | O.NONBLOCK) as never});
};

/** Formats a new text file as a diff. A process for each of hundreds of new files would take longer than their commit. */
const formatAddition = (label: string, content: Buffer): Buffer =>
	content.length === 0 || content.includes(0)
		? Buffer.alloc(0)
		: Buffer.concat([
				Buffer.from(`--- /dev/null\n+++ ${label}\n`),
				Buffer.from(`+${content.toString('latin1').replace(/\n$/, '').replaceAll('\n', '\n+')}\n`, 'latin1'),
			]);

/**
 * Lists a proposal's changes, with a unified diff of each written file. The output of a deployment often ends up in a
 * log, so it omits contents that not every user can read.
 * @param root The mount point.
 */
export const formatProposal = (
	{changes, current, proposed, source}: Proposal,
	root: string,
	paint: Paint,
): Buffer =>
	Buffer.concat(
		changes.flatMap(change => {
			const {what, path: file} = change;
			const [label, before, after] = [displayPath(file), current.get(file), proposed.get(file)];
			const states = [...new Set([before, after].flatMap(entry => (entry ? describeEntry(entry) : [])))];
			const isPublic = (before ? [current, proposed] : [proposed]).every(
				tree =>
					(tree.get(file)?.mode ?? 0) & 0o004 &&
					listParents(file).every(each => ((tree.get(each) ?? current.get(each))?.mode ?? 0) & 0o001),
			);
			const note =
				what === 'make' || states.length > 1
					? states.join(' -> ')
					: what === 'replace' && !isPublic
						? 'private content'
						: '';
			const title = Buffer.from(`${formatAction(change).trimEnd()}${note && ` (${note})`}\n`);
			if (what === 'remove' || after?.kind === 'directory' || !isPublic) return [title];
			if (before === undefined)
				return [title, colourDiff(formatAddition(label, readEntryContent(source, file, after)), paint)];
			return [
				title,
				colourDiff(
					runDiff(
						{label, source: readEntryContent(root, file, before)},
						{label, source: readEntryContent(source, file, after)},
					),
					paint,
				),
			];
		}),
	);

/** Prints what has changed at or below a path since a time, which is what a restore would undo. */
const diffPast = async (context: CommandContext, given: string, at: string): Promise<ExitCode> => {
	const request = {at: await resolveAt(context, at), path: await resolvePathArgument(context, given)};
	const {report} = await fetchStatus(context);
	using files = await fetchPastFiles(context, request);
	const {changes, past, current, inexact} = await planPastRestore(files, report, context);
	const time = new Date(files.timeMs).toISOString();
	const {out, outColours} = context.terminal;
	const paint = createPainter(outColours && !context.json());
	const parts = [...new Set(changes.map(change => change.path))].sort().flatMap(file => {
		const [name, before, after] = [displayPath(file), past.get(file), current.get(file)];
		const from = {label: `${name}\t${time}`, source: readEntryContent(files.directory, file, before)};
		const to = {label: name, source: readEntryContent(report.mountpoint, file, after)};
		const isSame = from.source.equals(to.source);
		const states = [...new Set([describeEntry(before), describeEntry(after)])];
		const note = isSame && states.length === 1 ? ', with other extended attributes or hard links' : '';
		const title = Buffer.from(`${paint('bold', `${name}: ${states.join(' -> ')}${note}`)}\n`);
		return isSame ? [title] : [title, colourDiff(runDiff(from, to), paint)];
	});
	const text = Buffer.concat(parts);
	if (context.json())
		out(toJsonText({at: time, changes: changes.map(actionToJson), inexact, text: String(text)}));
	else out(Buffer.concat([text, Buffer.from(formatInexact(inexact))]));
	return inexact.length === 0 ? EXIT.ok : EXIT.degraded;
};

/** Registers `hfs_config diff`. */
export const registerDiff: RegisterCommand = (program, context) => {
	program
		.command('diff')
		.description('Show what has changed since a time, or compare versions of a file')
		.argument(
			'<path>',
			'the old side, as PATH@VERSION; a plain PATH without --at means PATH@-1, the previous version',
		)
		.argument('[other]', 'the new side, as PATH@VERSION or PATH (default: the current file)')
		.option('--at <time>', `compare a file or directory with its state at ${AT_HELP}`)
		.addHelpText(
			'after',
			`
With --at, the output is what \`restore --at\` would undo. The exit code is 3 if
the history cannot tell that state exactly.

Examples: all recent changes; the last change; since a version; two versions
  hfs_config diff /etc/hekafs --at '10 minutes ago'
  hfs_config diff tenants/XYZZY/uid_range
  hfs_config diff tenants/XYZZY/uid_range@3f2a91c0
  hfs_config diff tenants/XYZZY/uid_range@-2 tenants/XYZZY/uid_range@-1`,
		)
		.action(
			context.wrapAction(async (first: string, second: string | undefined, {at}: {readonly at?: string}) => {
				if (at !== undefined && second !== undefined)
					throw new HekafsError('HEKAFS_USAGE', '--at takes only one path');
				if (at !== undefined) return diffPast(context, first, at);
				const oldSpec = await resolvePathArgument(context, first);
				const from = await loadVersion(context, VERSION_SUFFIX.test(oldSpec) ? oldSpec : `${oldSpec}@-1`);
				const newSpec = second === undefined ? from.file : await resolvePathArgument(context, second);
				const isVersion = second !== undefined && VERSION_SUFFIX.test(newSpec);
				const diff = runDiff(from, await (isVersion ? loadVersion : locateCurrent)(context, newSpec));
				const {out, outColours} = context.terminal;
				out(context.json() ? toJsonText({text: String(diff)}) : colourDiff(diff, createPainter(outColours)));
				return EXIT.ok;
			}),
		);
};
