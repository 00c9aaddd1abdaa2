/** `hfs_config doctor`: makes all checks, and prints a remedy for each finding. */
import {diagnose, type Diagnosis} from '../doctor/diagnose.ts';
import {type CheckName, CHECKS, type Finding} from '../doctor/finding.ts';
import {type Observations, type SelfSeen} from '../doctor/observations.ts';
import {EXIT, type ExitCode, HekafsError} from '../errors.ts';
import {toJsonText} from '../http/answers.ts';
import {wrap} from '../util/text-table.ts';
import {type AddCommand, type CommandContext} from './context.ts';
import {type Paint, painter} from './terminal.ts';

const findingText = ({code, severity, text, why, remedy}: Finding, paint: Paint, width: number): string[] => {
	const where = remedy.on === null ? '' : `On ${remedy.on}: `;
	// A comment with the node's name, which is copied with the command and ignored by a shell.
	const shell = remedy.on === null ? [] : [`# on ${remedy.on}, as root:`];
	return [
		paint(severity === 'problem' ? 'red' : 'yellow', `${severity}: ${code}`),
		...wrap(text, width, '  '),
		...wrap(`Why it matters: ${why}.`, width, '  '),
		...wrap(`${where}${remedy.text}`, width, '     ', '  -> '),
		// Without an indent, since it is pasted.
		...(remedy.command === null
			? []
			: ['', ...[...shell, ...remedy.command.split('\n')].map(line => paint('bold', line))]),
		'',
	];
};

const counted = (count: number, what: string): string => `${count} ${what}${count === 1 ? '' : 's'}`;

const summary = ({findings, unchecked}: Diagnosis): string => {
	const problems = findings.filter(({severity}) => severity === 'problem').length;
	const gaps = unchecked.length === 0 ? '' : `; ${counted(unchecked.length, 'thing')} could not be checked`;
	return findings.length === 0
		? `Nothing was found${gaps}.`
		: `${counted(problems, 'problem')}, ${counted(findings.length - problems, 'warning')}${gaps}.`;
};

/** @param width columns to wrap sentences at; commands are never wrapped */
export const diagnosisText = (diagnosis: Diagnosis, paint: Paint, width: number): string => {
	const {findings, unchecked, passed} = diagnosis;
	return [
		...findings.flatMap(one => findingText(one, paint, width)),
		...unchecked.flatMap(({check, text}) => wrap(`not checked, ${CHECKS[check]}: ${text}`, width, '  ', '')),
		...(unchecked.length > 0 ? [''] : []),
		...(passed.length > 0
			? wrap(`Without a finding: ${passed.map(check => CHECKS[check]).join('; ')}.`, width, '  ', '')
			: []),
		summary(diagnosis),
		'',
	].join('\n');
};

interface DiagnosisJson {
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

/** The stable shape of `--json` (docs/INTERFACE.md). @param time when the looks ended */
const diagnosisJson = (diagnosis: Diagnosis, {uuid, hostname}: SelfSeen, time: Date): DiagnosisJson => {
	const {result, findings, unchecked, passed} = diagnosis;
	const made = (Object.keys(CHECKS) as CheckName[]).filter(
		name => passed.includes(name) || [...findings, ...unchecked].some(({check}) => check === name),
	);
	return {
		format: 1,
		time: time.toISOString(),
		node: {uuid, hostname},
		result,
		checks: made.map(name => ({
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

/** Checks that could not be made are no sign of health. */
const exitOf = (result: Diagnosis['result']): ExitCode => {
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

/** Looks and judges. Takes up to a minute and a half when much hangs. */
export const examine = async (
	context: CommandContext,
): Promise<{readonly seen: Observations; readonly diagnosis: Diagnosis; readonly json: DiagnosisJson}> => {
	if (process.getuid?.() !== 0)
		throw new HekafsError('HEKAFS_NOT_ROOT', 'only root can look at everything that the doctor looks at', {
			remedy: 'Run it as root.',
		});
	// Loaded only here: other commands must start quickly, and the looks need many modules.
	const {collect} = await import('../doctor/observe.ts');
	const {directory, isDefault} = context.run();
	const seen = await collect({
		run: directory,
		runIsDefault: isDefault,
		socketPath: context.socketPath(),
		signal: context.signal,
	});
	const diagnosis = diagnose(seen);
	return {seen, diagnosis, json: diagnosisJson(diagnosis, seen.self, new Date())};
};

export const addDoctor: AddCommand = (program, context) => {
	program
		.command('doctor')
		.description(
			'look for everything that is wrong on this node and between the nodes, and show the command that mends it; exit code 0 nothing found, 3 warnings or not everything could be checked, 4 problems',
		)
		.addHelpText(
			'after',
			'\nExamples: on a bad day, also when hekafsd or glusterd does not run; only the commands\n  hfs_config doctor\n  hfs_config doctor --json | jq -r ".findings[] | .code, .remedy.on, .remedy.command"',
		)
		.action(
			context.ends(async () => {
				const {terminal} = context;
				const {diagnosis, json} = await examine(context);
				terminal.out(
					context.json()
						? toJsonText(json)
						: diagnosisText(diagnosis, painter(terminal.outColours), terminal.width),
				);
				return exitOf(diagnosis.result);
			}),
		);
};
