/** `hfs_config diff`: compares a past state or a version of a file with the present or with another version. */
import path from 'node:path';
import {type Command} from 'commander';
import {
	DiffListing,
	type DiffSide,
	runDiff,
	describeEntry,
	formatProposal,
} from '../../deploy/plan/differences.ts';
import {readPresentFile} from '../../deploy/plan/present-file.ts';
import {type Proposal, readEntryContent} from '../../deploy/plan/proposal.ts';
import {EXIT, type ExitCode, HekafsError} from '../../system/errors.ts';
import {toJsonText} from '../../cluster/api/responses.ts';
import {displayPath, escapePath} from '../../system/util/display-path.ts';
import {type BytePath} from '../../system/util/byte-path.ts';
import {toRootRelativePath} from '../../system/util/paths.ts';
import {escapeContent} from '../../system/util/terminal-text.ts';
import {type RegisterCommand, type CommandContext} from '../context.ts';
import {
	fetchVersion,
	resolvePathArgument,
	openTreeFile,
	shortenHash,
	namesVersion,
	toTreePath,
} from './history.ts';
import {formatInexact} from '../../deploy/plan/past-files.ts';
import {actionToJson, planPastRestore} from '../../deploy/plan/past-plan.ts';
import {AT_HELP, resolveAt} from './past-time.ts';
import {fetchStatus} from '../inspect/status.ts';
import {type Colour, type Paint, createPainter} from '../terminal.ts';
import {createPlanHost} from './plan-host.ts';
import {mayReadPrivate, releasePrivateContent} from './private-content.ts';

/** `privatePaths` is for `releasePrivateContent`. */
type LoadedSide = DiffSide & {readonly privatePaths: readonly BytePath[]};

const loadVersion = async (context: CommandContext, spec: string): Promise<LoadedSide & {file: string}> => {
	const {content, file, version, privatePaths} = await fetchVersion(context, spec);
	return {
		label: `${escapePath(Buffer.from(version.path))}@${shortenHash(version.version)}`,
		source: content,
		file,
		privatePaths,
	};
};

const locateCurrent = async (context: CommandContext, given: string): Promise<LoadedSide> => {
	const {mountpoint} = (await fetchStatus(context)).report;
	const label = toRootRelativePath(given, mountpoint);
	using file = openTreeFile(context, mountpoint, given);
	const {stats} = file;
	// Reading a FIFO would block.
	if (stats?.isFile() === false)
		throw new HekafsError('HEKAFS_REFUSED', `${path.join(mountpoint, label)} is not a regular file`, {
			remedy: 'To print an earlier version, run: hfs_config show PATH@VERSION',
		});
	const side = {label: escapePath(Buffer.from(label)), source: Buffer.alloc(0), privatePaths: []};
	if (stats === null) return side;
	// Only root may name a file through a symbolic link.
	if (context.holder === undefined) return {...side, source: file.read()};
	const own = toTreePath(given, mountpoint);
	const {content, isPrivate} = readPresentFile(mountpoint, own);
	return {...side, source: content, privatePaths: isPrivate ? [own] : []};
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

export interface PlanFlags {
	readonly diff?: boolean;
}

/** Adds the options of `PlanFlags`. */
export const addPlanOptions = (command: Command): Command =>
	command
		.option(
			'--diff',
			'show the changed lines of files that are not private (default: only on a terminal, outside CI)',
		)
		.option('--no-diff', 'list only the changed paths');

/** Prints a proposal as `formatProposal`, unless standard output is reserved for `--json`. */
export const printProposal = (
	{json, terminal}: CommandContext,
	proposal: Proposal,
	root: string,
	{diff = terminal.outIsAttended === true}: PlanFlags,
): void => {
	const paint = createPainter(terminal.outColours);
	if (!json())
		terminal.out(formatProposal(proposal, root, diff ? text => colourDiff(text, paint) : undefined));
};

/** Prints what has changed at or below a path since a time, which is what a restore would undo. */
const diffPast = async (context: CommandContext, given: string, at: string): Promise<ExitCode> => {
	const request = {at: await resolveAt(context, at), path: await resolvePathArgument(context, given)};
	const {report} = await fetchStatus(context);
	const host = createPlanHost(context, report);
	using plan = await planPastRestore(host, request);
	const {files, changes, past, current, inexact} = plan;
	const time = new Date(files.timeMs).toISOString();
	const {out, outColours} = context.terminal;
	const paint = createPainter(outColours && !context.json());
	const listing = new DiffListing(diff => colourDiff(context.json() ? diff : escapeContent(diff), paint));
	const [privateVersions, released] = [new Set(files.private), [] as BytePath[]];
	for (const file of [...new Set(changes.map(change => change.path))].sort()) {
		const [name, before, after] = [displayPath(file), past.get(file), current.get(file)];
		const from = {label: `${name}\t${time}`, source: readEntryContent(files.directory, file, before)};
		const present = after?.kind === 'file' ? readPresentFile(report.mountpoint, file) : undefined;
		const to = {label: name, source: present?.content ?? readEntryContent(report.mountpoint, file, after)};
		const isSame = from.source.equals(to.source);
		const states = [...new Set([describeEntry(before), describeEntry(after)])];
		const note = isSame && states.length === 1 ? ', with other extended attributes or hard links' : '';
		listing.addText(Buffer.from(`${paint('bold', `${name}: ${states.join(' -> ')}${note}`)}\n`));
		const isPrivate = !isSame && (privateVersions.has(file) || present?.isPrivate === true);
		if (isPrivate && !mayReadPrivate(context, file)) {
			listing.addText(Buffer.from('The private content differs, and is not shown\n'));
			continue;
		}
		if (isPrivate) released.push(file);
		listing.addDiff(from, to);
	}
	await releasePrivateContent(context, 'diff', released);
	const text = listing.finish();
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
				const from = await loadVersion(
					context,
					(await namesVersion(context, oldSpec)) ? oldSpec : `${oldSpec}@-1`,
				);
				const newSpec = second === undefined ? from.file : await resolvePathArgument(context, second);
				const isVersion = second !== undefined && (await namesVersion(context, newSpec));
				const to = await (isVersion ? loadVersion : locateCurrent)(context, newSpec);
				await releasePrivateContent(context, 'diff', [...from.privatePaths, ...to.privatePaths]);
				const diff = runDiff(from, to);
				const {out, outColours} = context.terminal;
				out(
					context.json()
						? toJsonText({text: String(diff)})
						: colourDiff(escapeContent(diff), createPainter(outColours)),
				);
				return EXIT.ok;
			}),
		);
};
