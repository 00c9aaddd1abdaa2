/** Runs this node's validators on the files of a proposed change, with a copy of the tree as it would be afterwards. */
import {rmSync, symlinkSync} from 'node:fs';
import {VALIDATE_MAX_BYTES} from '../../cluster/api/control.ts';
import {sanitizeText} from '../../cluster/api/responses.ts';
import {type StatusReport} from '../../membership/report.ts';
import {type DryRunResult} from '../../overlay/plugins/validators.ts';
import {copyEntry} from '../../store/backup/copy-entry.ts';
import {METADATA_DIRECTORY, scanTree, type ScannedFile, fullPath} from '../../store/backup/scan.ts';
import {UnpackDirectory} from '../../store/backup/unpack-directory.ts';
import {displayPath} from '../../store/journal/log.ts';
import {ResolvedPath} from '../../system/backing/beneath.ts';
import {HekafsError} from '../../system/errors.ts';
import {hasErrorCode} from '../../system/posix/errno.ts';
import {type BytePath, isWithin, pathToBytes, joinPath, assumeBytePath} from '../../system/util/byte-path.ts';
import {compileGlobs} from '../../system/util/globs.ts';
import {type CommandContext} from '../context.ts';
import {formatSize} from '../format.ts';
import {type Proposal, fetchLines} from './commit.ts';
import {type Inexactness} from './past-files.ts';

/** Unlike TMPDIR, it is accessible to the validators' user, and shared with a service that has PrivateTmp. */
const COPY_PARENT = '/dev/shm';

/** The copy is in memory, and any user can create large files. Beyond this size, files are links into the mount. */
const COPY_MAX_BYTES = 48 << 20;
const PAGE_BYTES = 4096;

/** A file that a validator has not accepted. */
interface ProposalRejection {
	readonly path: BytePath;
	readonly why: string;
}

const copyProposedTree = async (
	{changes, source, proposed}: Proposal,
	root: string,
	target: string,
	signal: AbortSignal,
): Promise<void> => {
	const replaced = new Set<string>([
		METADATA_DIRECTORY,
		...changes.flatMap(({what, path}) => (what === 'adjust' ? [] : [path])),
	]);
	// The copy must contain no set-user-ID program, and nothing that a validator can change.
	const copy = (from: string, path: BytePath, entry: ScannedFile): void =>
		copyEntry(from, path, fullPath(target, path), {...entry, mode: entry.mode & 0o755});
	const current = await scanTree(root, {signal, includes: path => !replaced.has(path), skipsDamage: true});
	let bytes = 0;
	for (const [path, entry] of current)
		try {
			if (
				entry.kind === 'file' &&
				(entry.size > VALIDATE_MAX_BYTES || (bytes += entry.size + PAGE_BYTES) > COPY_MAX_BYTES)
			)
				symlinkSync(fullPath(root, path), fullPath(target, path));
			else if (entry.kind !== 'other') copy(root, path, entry);
		} catch (error) {
			// Another writer has just removed or replaced the file, or it is in split brain.
			if (!hasErrorCode(error, 'ENOENT', 'ENOTDIR', 'ESTALE', 'ELOOP', 'EINVAL', 'EIO')) throw error;
			rmSync(fullPath(target, path), {force: true});
		}
	for (const {what, path} of changes) {
		// Fails if a directory has become a symbolic link since the change was planned.
		using _parent =
			what === 'remove'
				? undefined
				: new ResolvedPath(
						target,
						pathToBytes(what === 'adjust' ? joinPath(path, assumeBytePath('-')) : path),
					);
		if (what !== 'remove') copy(source, path, proposed.get(path)!);
	}
};

/**
 * Lists all rejections of the files that a proposal writes.
 * @throws HekafsError HEKAFS_REFUSED if the tree cannot be copied; as `runOperation`.
 */
const findRejections = async (
	context: CommandContext,
	{plugins, mountpoint}: StatusReport,
	proposal: Proposal,
): Promise<readonly ProposalRejection[]> => {
	const matches = compileGlobs(plugins?.validators.flatMap(({patterns}) => patterns) ?? []);
	const paths = proposal.changes.flatMap(({what, kind, path}) =>
		what !== 'remove' && kind === 'file' && matches(pathToBytes(path).toString()) ? [path] : [],
	);
	if (paths.length === 0) return [];
	const isLarge = (path: BytePath): boolean => proposal.proposed.get(path)!.size > VALIDATE_MAX_BYTES;
	using copy = new UnpackDirectory(COPY_PARENT);
	await copyProposedTree(proposal, mountpoint, copy.tree, context.signal).catch((cause: unknown) => {
		throw new HekafsError('HEKAFS_REFUSED', 'cannot copy the tree for the validators', {
			cause,
			remedy: `Nothing was changed. Check that the tree fits into ${COPY_PARENT}, and try again.`,
		});
	});
	// Cast: only root can serve this socket.
	const results = (await fetchLines(context, '/v1/validate-tree', {
		root: copy.tree,
		paths: paths.filter(path => !isLarge(path)),
	})) as ReadonlyArray<DryRunResult & {readonly path: BytePath}>;
	return [
		...paths.filter(isLarge).map(path => ({
			path,
			why: `it exceeds ${formatSize(VALIDATE_MAX_BYTES)}, the size limit for validated files`,
		})),
		...results.map(({path, name, result, message}) => ({
			path,
			why: sanitizeText(
				`the validator ${name} ${result === 'failed' ? 'failed' : 'rejects that version'}: ${message!}`,
			),
		})),
	];
};

/** @throws HekafsError HEKAFS_REJECTED, with all rejections; as `findRejections`. */
export const requireAccepted = async (
	context: CommandContext,
	report: StatusReport,
	proposal: Proposal,
	remedy = 'Correct the files, and try again.',
): Promise<void> => {
	const lines = (await findRejections(context, report, proposal)).map(
		({path, why}) => `\n  ${displayPath(path)}: ${why}`,
	);
	if (lines.length > 0)
		throw new HekafsError('HEKAFS_REJECTED', `the change is rejected:${lines.join('')}`, {
			remedy: `Nothing was changed. ${remedy}`,
		});
};

/** Omits rejected files until the validators accept the rest. Throws as `findRejections`. */
export const omitRejected = async (
	context: CommandContext,
	report: StatusReport,
	proposal: Proposal,
): Promise<{readonly proposal: Proposal; readonly rejected: readonly Inexactness[]}> => {
	const found = await findRejections(context, report, proposal);
	if (found.length === 0) return {proposal, rejected: []};
	const isKept = (path: BytePath): boolean => !found.some(each => isWithin(path, each.path));
	const rest = await omitRejected(context, report, {
		...proposal,
		changes: proposal.changes.filter(({path}) => isKept(path)),
		proposed: new Map([...proposal.proposed].filter(([path]) => isKept(path))),
	});
	return {
		...rest,
		rejected: [...found.map(({path, why}) => ({path: displayPath(path), why})), ...rest.rejected],
	};
};
