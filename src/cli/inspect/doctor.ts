/** `hfs_config doctor`: runs all checks and prints one line per check, with a remedy below each finding. */
import {diagnose, type Diagnosis} from '../doctor/diagnose.ts';
import {type Finding} from '../doctor/finding.ts';
import {type Observations, type LocalNodeObservation} from '../doctor/observations.ts';
import {EXIT, type ExitCode, HekafsError} from '../../system/errors.ts';
import {toJsonText} from '../../cluster/api/responses.ts';
import {wrap} from '../../system/util/text-table.ts';
import {type RegisterCommand, type CommandContext} from '../context.ts';
import {type Paint, createPainter} from '../terminal.ts';
import {type CheckName, DOCTOR_CHECKS} from '../../membership/catalogue.ts';

const CHECK_MARKS = {
	passed: {mark: '\u2713', colour: 'green'},
	problem: {mark: '\u2717', colour: 'red'},
	warning: {mark: '\u26A0', colour: 'yellow'},
	incomplete: {mark: '?', colour: 'yellow'},
} as const;
type CheckOutcome = keyof typeof CHECK_MARKS;

const FINDING_INDENT = ' '.repeat(4);
const DETAIL_INDENT = ' '.repeat(6);
const COMMAND_INDENT = ' '.repeat(8);

/** Returns the worst outcome of a check. */
const getOutcome = (check: CheckName, {findings, passed}: Diagnosis): CheckOutcome => {
	const severities = findings.filter(finding => finding.check === check).map(({severity}) => severity);
	if (severities.includes('problem')) return 'problem';
	if (severities.includes('warning')) return 'warning';
	return passed.includes(check) ? 'passed' : 'incomplete';
};

const formatFinding = (
	{code, severity, text, why, remedy}: Finding,
	paint: Paint,
	width: number,
): string[] => {
	// The node is also named in a shell comment, so that its name is copied together with the command.
	const comment = remedy.on === null ? [] : [`# on ${remedy.on}, as root:`];
	const command = remedy.command === null ? [] : [...comment, ...remedy.command.split('\n')];
	return [
		...wrap(`${code}: ${text}`, width, DETAIL_INDENT, FINDING_INDENT).map(line =>
			paint(CHECK_MARKS[severity].colour, line),
		),
		...(why === '' ? [] : wrap(`Impact: ${why}.`, width, DETAIL_INDENT)),
		...wrap(`Remedy${remedy.on === null ? '' : ` on ${remedy.on}`}: ${remedy.text}`, width, DETAIL_INDENT),
		...command.map(line => COMMAND_INDENT + paint('bold', line)),
	];
};

const formatCheck = (check: CheckName, diagnosis: Diagnosis, paint: Paint, width: number): string[] => {
	const outcome = getOutcome(check, diagnosis);
	const {mark, colour} = CHECK_MARKS[outcome];
	const details = [
		...diagnosis.findings
			.filter(finding => finding.check === check)
			.flatMap(finding => formatFinding(finding, paint, width)),
		...diagnosis.unchecked
			.filter(gap => gap.check === check)
			.flatMap(({text}) => wrap(`Not checked: ${text}`, width, DETAIL_INDENT, FINDING_INDENT)),
	];
	// The check was skipped, or its findings are only consequences of another finding.
	if (outcome === 'incomplete' && details.length === 0)
		details.push(`${FINDING_INDENT}No result: depends on another check that did not pass.`);
	return [`${paint(colour, mark)} ${DOCTOR_CHECKS[check]}`, ...details];
};

const formatSummary = (diagnosis: Diagnosis): string => {
	const {applicable, findings, passed} = diagnosis;
	if (passed.length === applicable.length) return `All ${applicable.length} checks passed.`;
	const problems = findings.filter(({severity}) => severity === 'problem').length;
	const incomplete = applicable.filter(check => getOutcome(check, diagnosis) === 'incomplete').length;
	const counts = [
		[problems, 'problem'],
		[findings.length - problems, 'warning'],
		[incomplete, 'incomplete check'],
	] as const;
	const details = counts
		.filter(([count]) => count > 0)
		.map(([count, noun]) => `${count} ${noun}${count === 1 ? '' : 's'}`);
	return `${passed.length} of ${applicable.length} checks passed; ${details.join(', ')}.`;
};

/**
 * Formats a diagnosis as one line per check, followed by a summary.
 * @param width Column at which prose is wrapped. Commands are never wrapped.
 */
export const formatDiagnosis = (diagnosis: Diagnosis, paint: Paint, width: number): string =>
	[
		...diagnosis.applicable.flatMap(check => formatCheck(check, diagnosis, paint, width)),
		'',
		formatSummary(diagnosis),
		'',
	].join('\n');

export interface DiagnosisJson {
	readonly format: 1;
	readonly time: string;
	readonly node: {readonly uuid: string | null; readonly hostname: string};
	readonly result: Diagnosis['result'];
	readonly checks: ReadonlyArray<{
		readonly name: CheckName;
		readonly result: 'passed' | 'findings' | 'incomplete';
	}>;
	readonly findings: readonly Finding[];
	readonly unchecked: Diagnosis['unchecked'];
}

/**
 * Builds the stable `--json` output (docs/reference/INTERFACE.md).
 * @param time When the checks finished.
 */
const toDiagnosisJson = (
	diagnosis: Diagnosis,
	{uuid, hostname}: LocalNodeObservation,
	time: Date,
): DiagnosisJson => {
	const {result, findings, unchecked, passed} = diagnosis;
	const reported = (Object.keys(DOCTOR_CHECKS) as CheckName[]).filter(
		name => passed.includes(name) || [...findings, ...unchecked].some(({check}) => check === name),
	);
	return {
		format: 1,
		time: time.toISOString(),
		node: {uuid, hostname},
		result,
		checks: reported.map(name => ({
			name,
			result: findings.some(({check}) => check === name)
				? 'findings'
				: passed.includes(name)
					? 'passed'
					: 'incomplete',
		})),
		findings,
		unchecked,
	};
};

/** A check that could not run does not count as healthy. */
const toExitCode = (result: Diagnosis['result']): ExitCode => {
	switch (result) {
		case 'healthy':
			return EXIT.ok;
		case 'incomplete':
		case 'warnings':
			return EXIT.degraded;
		case 'problems':
			return EXIT.refusing;
		default:
			return result satisfies never;
	}
};

/**
 * Collects observations and diagnoses them. Takes up to 90 s if many probes hang.
 * @throws HekafsError HEKAFS_NOT_ROOT
 */
export const runChecks = async (
	context: CommandContext,
): Promise<{
	readonly observed: Observations;
	readonly diagnosis: Diagnosis;
	readonly json: DiagnosisJson;
}> => {
	if (process.getuid?.() !== 0)
		throw new HekafsError('HEKAFS_NOT_ROOT', 'the diagnostic checks require root', {
			remedy: 'Run the command as root.',
		});
	// Imported lazily: the probes need many modules, and other commands must start quickly.
	const {collectObservations} = await import('../doctor/observe.ts');
	const {directory, isDefault} = context.run();
	const observed = await collectObservations({
		run: directory,
		runIsDefault: isDefault,
		socketPath: context.socketPath(),
		signal: context.signal,
	});
	const diagnosis = diagnose(observed);
	return {observed, diagnosis, json: toDiagnosisJson(diagnosis, observed.self, new Date())};
};

/** Registers the `doctor` command. */
export const addDoctor: RegisterCommand = (program, context) => {
	program
		.command('doctor')
		.description('diagnose this node and the cluster, and suggest fixes')
		.addHelpText(
			'after',
			'\nChanges nothing, and works even if hekafsd or glusterd is not running.\nExit code: 0 all checks passed, 3 warnings or incomplete checks, 4 problems.\n\nExamples: run all checks; list only the suggested commands\n  hfs_config doctor\n  hfs_config doctor --json | jq -r ".findings[] | .code, .remedy.on, .remedy.command"',
		)
		.action(
			context.wrapAction(async () => {
				const {terminal} = context;
				const {diagnosis, json} = await runChecks(context);
				terminal.out(
					context.json()
						? toJsonText(json)
						: formatDiagnosis(diagnosis, createPainter(terminal.outColours), terminal.width),
				);
				return toExitCode(diagnosis.result);
			}),
		);
};
