/** `hfs_config validate`: runs this node's validators on a file without saving it. */
import {createReadStream} from 'node:fs';
import {basename, resolve} from 'node:path';
import * as z from 'zod';
import {VALIDATE_MAX_BYTES} from '../../deploy/plugins/size-limit.ts';
import {EXIT, type ExitCode, HekafsError} from '../../system/errors.ts';
import {sanitizeText} from '../../membership/decode.ts';
import {listEnclosingDirectories} from '../../deploy/validators/tree-copy.ts';
import {type StatusReport} from '../../membership/report.ts';
import {confineArgument} from '../../grants/deployer/requests.ts';
import {displayPath} from '../../system/util/display-path.ts';
import {UnpackDirectory} from '../../store/backup/unpack-directory.ts';
import {toBytePath} from '../../system/util/byte-path.ts';
import {toRootRelativePath} from '../../system/util/paths.ts';
import {
	type CommandContext,
	type RegisterCommand,
	runOperation,
	printResult,
	parseResponse,
} from '../context.ts';
import {scanTarget} from '../../deploy/plan/apply-scan.ts';
import {planFiles} from '../../deploy/plan/file-plan.ts';
import {resolvePathArgument} from '../files/history.ts';
import {currentDirectory} from '../path-argument.ts';
import {selectValidated, validateProposedTree} from '../../deploy/plan/validate-proposal.ts';
import {createPlanHost} from '../files/plan-host.ts';
import {fetchStatus} from '../inspect/status.ts';
import {type Paint, createPainter} from '../terminal.ts';

const MAX_TEXT_CHARS = 4096;

const printable = z.string().transform(text => sanitizeText(text, MAX_TEXT_CHARS));
const replySchema = z.object({
	path: printable,
	validators: z.array(
		z.object({
			name: printable,
			result: z.enum(['accepted', 'rejected', 'failed']),
			message: printable.nullable(),
		}),
	),
});
const contentSchema = z.string().refine(text => Buffer.byteLength(text, 'base64') <= VALIDATE_MAX_BYTES);
type ValidateReply = z.infer<typeof replySchema>;

const EXIT_BY_RESULT = {
	accepted: EXIT.ok,
	rejected: EXIT.refused,
	failed: EXIT.failure,
	unchecked: EXIT.degraded,
} as const satisfies Record<string, ExitCode>;

/** A rejection outranks a failure, because the content is invalid whatever the failed validator would have returned. */
const overallResult = ({validators}: ValidateReply): keyof typeof EXIT_BY_RESULT =>
	(['rejected', 'failed', 'accepted'] as const).find(worst =>
		validators.some(({result}) => result === worst),
	) ?? 'unchecked';

/** Reads a file, or standard input for `-`, without buffering much more than the size limit. */
export const readContent = async (file: string): Promise<Buffer> => {
	const chunks: Buffer[] = [];
	let bytes = 0;
	try {
		for await (const chunk of (file === '-'
			? process.stdin
			: createReadStream(file)) as AsyncIterable<Buffer>) {
			chunks.push(chunk);
			bytes += chunk.length;
			if (bytes > VALIDATE_MAX_BYTES) break;
		}
	} catch (error) {
		throw new HekafsError('HEKAFS_USAGE', `cannot read ${file}`, {cause: error});
	}
	if (bytes > VALIDATE_MAX_BYTES)
		throw new HekafsError(
			'HEKAFS_REFUSED',
			`${file} exceeds ${VALIDATE_MAX_BYTES / 2 ** 20} MiB, the size limit for validated files`,
		);
	return Buffer.concat(chunks);
};

/** A file in the mount is validated under its own path, and any other file as if it were copied to the root. */
const defaultTarget = (context: CommandContext, file: string, mountpoint: string): string => {
	if (file === '-')
		throw new HekafsError('HEKAFS_USAGE', 'standard input has no path to select validators by', {
			remedy: 'Add --as PATH.',
		});
	const absolute = resolve(currentDirectory(context) ?? '/', file);
	return absolute.startsWith(`${mountpoint}/`) ? absolute : basename(file);
};

/**
 * Runs this node's validators on a content without saving it.
 * @param path Selects the validators: absolute, or relative to the root of the filesystem.
 * @throws HekafsError as `runOperation`.
 */
const runValidators = async (
	context: CommandContext,
	path: string,
	content: Buffer,
): Promise<ValidateReply> => {
	let line = '';
	await runOperation(
		context,
		'/v1/validate',
		{path, content: content.toString('base64')},
		text => (line = text),
	);
	return parseResponse(line, replySchema);
};

/**
 * Runs the validators of the directories that contain a path, on a copy of the tree with the content at that path. For
 * the holder of a grant, also runs those of the path.
 * @throws HekafsError as `planApply` and `validateProposedTree`.
 */
const runDirectoryValidators = async (
	context: CommandContext,
	report: StatusReport,
	given: string,
	content: Buffer,
): Promise<ValidateReply['validators']> => {
	const [{signal}, root] = [context, report.mountpoint];
	const path = toBytePath(Buffer.from(toRootRelativePath(given, root)));
	const paths = selectValidated(report, [
		...(context.holder ? [path] : []),
		...listEnclosingDirectories(path),
	]);
	if (paths.length === 0) return [];
	using copies = new UnpackDirectory();
	const target = {
		root,
		current: await scanTarget(root, path, signal),
		isConfined: context.holder !== undefined,
	};
	const proposal = await planFiles([{path, content}], target, {isDraft: true, widen: true}, copies, signal);
	return replySchema.shape.validators.parse(
		await validateProposedTree(createPlanHost(context, report), proposal, {paths, all: true}),
	);
};

/** Runs the validators of a plain write. A holder gets none, because they see, and could quote, the real tree. */
const validateFile = async (
	context: CommandContext,
	file: string,
	given: string,
): Promise<ValidateReply & {readonly content: Buffer}> => {
	const {holder, signal} = context;
	if (holder === undefined) {
		const content = await readContent(file);
		return {...(await runValidators(context, given, content)), content};
	}
	const path = displayPath(confineArgument(holder, 'review', given));
	const content = await holder.ask({kind: 'content'}, signal)(contentSchema);
	return {path, validators: [], content: Buffer.from(content, 'base64')};
};

const formatReply = ({path, validators}: ValidateReply, paint: Paint): string => {
	if (validators.length === 0)
		return `${path}: no validator matches this path. Use --as PATH to validate the file under another path.\n`;
	return validators
		.map(({name, result, message}) => {
			const outcome = result === 'failed' ? `validator ${name} failed` : `${result} by ${name}`;
			const detail = message === null ? '' : `: ${message}`;
			return `${path}: ${paint(result === 'accepted' ? 'green' : 'red', outcome)}${detail}\n`;
		})
		.join('');
};

const AFTER_HELP = `
Without --as, a file outside the mount is validated as if it were copied to the root.
Validators of a directory see the present tree with this one file replaced.

Exit codes: 0 accepted, ${EXIT.refused} rejected, ${EXIT.failure} a validator failed, ${EXIT.degraded} no validator matches the path.

Examples: check a draft; check generated content
  hfs_config validate /tmp/web.json --as services/web.json
  make-config | hfs_config validate - --as services/web.json`;

/** Adds the command. Its exit code reflects the result; see EXIT_BY_RESULT. */
export const addValidate: RegisterCommand = (program, context) => {
	program
		.command('validate')
		.description('run the validators on a file without saving it')
		.argument('<file>', 'the file to validate, or - for standard input')
		.option('--as <path>', 'the path that the file would have in the config filesystem')
		.addHelpText('after', AFTER_HELP)
		.action(
			context.wrapAction(async (file: string, options: {as?: string}) => {
				const {outColours} = context.terminal;
				const {report} = await fetchStatus(context);
				const {mountpoint} = report;
				const path =
					options.as === undefined
						? defaultTarget(context, file, mountpoint)
						: await resolvePathArgument(context, options.as, 'review');
				const {content, ...reply} = await validateFile(context, file, path);
				reply.validators.push(...(await runDirectoryValidators(context, report, path, content)));
				const result = overallResult(reply);
				printResult(context, {result, ...reply}, formatReply(reply, createPainter(outColours)));
				return EXIT_BY_RESULT[result];
			}),
		);
};
