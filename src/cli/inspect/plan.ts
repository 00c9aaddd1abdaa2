/** `hfs_config heal --dry-run`: shows the daemon's pending repairs. */
import * as z from 'zod';
import {EXIT, type ExitCode} from '../../system/errors.ts';
import {type PlanView} from '../../cluster/api/control.ts';
import {sanitizeText} from '../../membership/decode.ts';
import {type StatusReport} from '../../membership/report.ts';
import {type CommandContext, parseResponse, runQuery} from '../context.ts';
import {formatReasons} from './status-text.ts';
import {fetchStatus} from './status.ts';
import {createPainter, type Paint} from '../terminal.ts';
import {wrap} from '../../system/util/text-table.ts';

const MAX_TEXT = 2000;
const text = z.string().transform(value => sanitizeText(value, MAX_TEXT));
const planSchema: z.ZodType<PlanView> = z.object({
	summary: text,
	steps: z.array(z.object({name: text, text, why: text})),
});

/** Formats the planned steps, then the open problems, which may need the admin even if no step is planned. */
const formatPlan = (plan: PlanView, report: StatusReport, paint: Paint, width: number): string => {
	const hasProblems = report.reasons.length > 0;
	const summary =
		hasProblems && plan.steps.length === 0
			? `Health is ${report.health}, but hekafsd has no repair steps to run.`
			: plan.summary;
	return [
		...wrap(summary, width, ''),
		...plan.steps.flatMap(({name, text: action, why}, i) => [
			'',
			`${i + 1}. ${paint('bold', name)}`,
			...wrap(action, width, '   '),
			...wrap(`because: ${why}`, width, '   '),
		]),
		...(hasProblems ? ['', ...formatReasons(report, paint, width)] : []),
		'',
	].join('\n');
};

/** Prints the repairs that hekafsd would run now, and the open problems. */
export const showPlan = async (context: CommandContext): Promise<ExitCode> => {
	const response = await runQuery(context, '/v1/plan');
	const plan = parseResponse(response, planSchema);
	const {out, outColours, width} = context.terminal;
	if (context.json()) out(response);
	else {
		const {report} = await fetchStatus(context);
		out(formatPlan(plan, report, createPainter(outColours), width));
	}
	return EXIT.ok;
};
