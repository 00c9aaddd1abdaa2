/** `hfs_config diff`: compares a version of a file with the current content or with another version, using diff(1). */
import {spawnSync} from 'node:child_process';
import {mkdtempSync, rmSync, writeFileSync} from 'node:fs';
import {tmpdir} from 'node:os';
import path from 'node:path';
import {EXIT, HekafsError} from '../errors.ts';
import {toJsonText} from '../http/responses.ts';
import {toRootRelativePath} from '../util/paths.ts';
import {type RegisterCommand, type CommandContext} from './context.ts';
import {fetchVersion, resolvePathArgument, lstatOrNull, shortenHash} from './history.ts';
import {fetchStatus} from './status.ts';
import {type Colour, type Paint, createPainter} from './terminal.ts';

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
		if (error !== undefined || status === null || status > 1)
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

/** Registers `hfs_config diff`. */
export const registerDiff: RegisterCommand = (program, context) => {
	program
		.command('diff')
		.description('Compare a version of a file with the current content or with another version')
		.argument('<path>', 'the old side, as PATH@VERSION; a plain PATH means PATH@-1, the previous version')
		.argument('[other]', 'the new side, as PATH@VERSION or PATH (default: the current file)')
		.addHelpText(
			'after',
			`
Examples: show the last change; all changes since a version; two versions
  hfs_config diff tenants/XYZZY/uid_range
  hfs_config diff tenants/XYZZY/uid_range@3f2a91c0
  hfs_config diff tenants/XYZZY/uid_range@-2 tenants/XYZZY/uid_range@-1`,
		)
		.action(
			context.wrapAction(async (first: string, second: string | undefined) => {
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
