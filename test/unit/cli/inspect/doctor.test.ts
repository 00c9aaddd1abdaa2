/** The text output of `hfs_config doctor`. */
import {execFileSync} from 'node:child_process';
import test from 'ava';
import {formatDiagnosis} from '../../../../src/cli/inspect/doctor.ts';
import {createPainter} from '../../../../src/cli/terminal.ts';
import {diagnose} from '../../../../src/cli/doctor/diagnose.ts';
import {createFinding, type Finding} from '../../../../src/cli/doctor/finding.ts';
import {type Observations} from '../../../../src/cli/doctor/observations.ts';
import {
	BETA,
	GAMMA,
	HEALTHY,
	STALE_MOUNT,
	withReasons,
	asObserved,
	asUnobserved,
} from '../../../support/doctor-observations.ts';

const GLUSTERD_DOWN = createFinding('glusterd-down', 'alpha', 'glusterd is not running', {
	command: 'glusterd',
});

const render = (changes: Partial<Observations>, ...local: readonly Finding[]): string =>
	formatDiagnosis(diagnose({...HEALTHY, ...changes}, local), createPainter(false), 100);

test('prints one line per check and a summary on a healthy node', t => {
	t.regex(render({}), /^(\u2713 .+\n){16}\nAll 16 checks passed\.\n$/);
	t.regex(render({self: {...HEALTHY.self, backend: 'local'}}), /^(\u2713 .+\n){7}\nAll 7 checks passed\.\n$/);
});

test('marks problems, warnings and incomplete checks, with details below each check', t => {
	const text = render({routes: asUnobserved('routes: timed out')}, GLUSTERD_DOWN, STALE_MOUNT);
	t.regex(
		text,
		/^\u2717 glusterd\n {4}glusterd-down: glusterd is not running\n {6}Impact: .+\n {6}Remedy: Start it\.\n {8}glusterd\n\u2713/m,
	);
	t.regex(text, /^\u26A0 Mounts\n {4}mount-leftover: /m);
	t.regex(text, /^\? Routes to other nodes\n {4}Not checked: routes: timed out\n/m);
	t.regex(text, /\n13 of 16 checks passed; 1 problem, 1 warning, 1 incomplete check\.\n$/);
});

test('does not mark a check as passed if its findings are suppressed by their root cause', t => {
	const names = [{name: 'beta', node: BETA.uuid, addresses: [], problem: 'no such name'}];
	const text = render({
		...withReasons({code: 'address-changed', text: 'moved', remedy: 'Record it.'}),
		names,
	});
	t.regex(text, /^\? Name resolution\n {4}No result: /m);
	t.regex(text, /^\u2717 Reasons .*\n {4}address-changed: on alpha: moved\n {6}Remedy: Record it\.\n/m);
});

test('names the node of a remote command in a shell comment', t => {
	const glusterd = {port: 24_007, result: 'refused', problem: ''} as const;
	const diagnosis = diagnose({...HEALTHY, members: asObserved([{...BETA, glusterd}, GAMMA])});
	const pasted = /^ +# on beta, as root:\n +(.+)\n/m.exec(
		formatDiagnosis(diagnosis, createPainter(false), 80),
	);
	t.is(pasted?.[1], diagnosis.findings[0]!.remedy.command ?? '');
	t.notThrows(() => execFileSync('sh', ['-n'], {input: pasted![0]}));
	t.notRegex(render({}, GLUSTERD_DOWN), /^ *#/m);
});
