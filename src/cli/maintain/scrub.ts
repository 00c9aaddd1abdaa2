/** `hfs_config scrub`: compares the replicas of all config servers and repairs damaged ones. */
import * as z from 'zod';
import {EXIT} from '../../system/errors.ts';
import {runControl, invalidResponseError} from '../../cluster/api/control-client.ts';
import {type ControlRequest} from '../../cluster/api/control-endpoints.ts';
import {reasonFor} from '../../membership/reasons.ts';
import {describeScrubResult, type ScrubResult, scrubResultSchema} from '../../membership/scrub-result.ts';
import {OVERSIZED_REMEDY} from '../../gluster/xattr-budget.ts';
import {type CommandContext, type RegisterCommand, printResult} from '../context.ts';
import {findNode} from '../find-node.ts';
import {fetchStatus} from '../inspect/status.ts';
import {createProgressDisplay} from '../terminal.ts';

const lineSchema = z.object({difference: z.string().optional(), result: scrubResultSchema.optional()});

/**
 * Has hekafsd run a scrub, and waits for its result.
 * @param onDifference Receives the description of each difference.
 * @param options `isQuiet` suppresses the progress on standard error.
 * @throws HekafsError from the daemon, such as HEKAFS_BUSY while a server is down.
 */
export const requestScrub = async (
	context: CommandContext,
	request: Partial<ControlRequest<'/v1/scrub'>>,
	onDifference: (text: string) => void,
	{isQuiet = false} = {},
): Promise<ScrubResult> => {
	const progress = createProgressDisplay(context.terminal);
	const results: ScrubResult[] = [];
	const onLine = (text: string): void => {
		const {difference, result} = lineSchema.safeParse(JSON.parse(text)).data ?? {};
		progress.clear();
		if (difference !== undefined) onDifference(difference);
		if (result !== undefined) results.push(result);
	};
	try {
		await runControl(
			'/v1/scrub',
			request,
			(text, done, total) => (isQuiet ? undefined : progress.step(text, done, total)),
			{socketPath: context.socketPath(), signal: context.signal, onLine},
		);
	} finally {
		progress.clear();
	}
	if (results[0] !== undefined) return results[0];
	throw invalidResponseError('hekafsd sent no result of the scrub');
};

const formatResult = (result: ScrubResult): string => {
	const lines = [
		result.entries === 0
			? 'Nothing to compare: there is only one config server.'
			: `Scrub finished in ${(result.tookMs / 1000).toFixed(1)} s: ${describeScrubResult(result)}.`,
	];
	if (result.oversized !== undefined) lines.push(OVERSIZED_REMEDY);
	if (result.repaired > 0) lines.push('To list the replaced versions, run: hfs_config quarantine list');
	if (result.undecided > 0)
		lines.push('Compare the files in the bricks, then choose a server with: hfs_config scrub --keep NODE');
	else if (result.unrepaired > 0) lines.push(reasonFor.replicasDiffer(result, []).remedy);
	return `${lines.join('\n')}\n`;
};

/** Registers `hfs_config scrub`. */
export const registerScrub: RegisterCommand = (program, context) => {
	program
		.command('scrub')
		.description("Compare the names, attributes and contents in the servers' bricks, and repair differences")
		.option('--keep <node>', "use this server's replicas where neither a majority nor a checksum decides")
		.addHelpText(
			'after',
			`
All config servers must be up. Losing versions go to the quarantine. The exit
code is 3 if differences or oversized extended attributes remain.

Example: check the replicas after a disk error
  hfs_config scrub`,
		)
		.action(
			context.wrapAction(async ({keep}: {keep?: string}) => {
				const {out} = context.terminal;
				const request =
					keep === undefined ? {} : {keep: await findNode(keep, (await fetchStatus(context)).report)};
				const differences: string[] = [];
				const result = await requestScrub(context, request, text =>
					context.json() ? void differences.push(text) : out(`${text}\n`),
				);
				printResult(context, {...result, differences}, formatResult(result));
				return result.unrepaired === 0 && result.oversized === undefined ? EXIT.ok : EXIT.degraded;
			}),
		);
};
