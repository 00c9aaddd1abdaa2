/** What people see of a finding: its command can be pasted as it stands, and says where. */
import {execFileSync} from 'node:child_process';
import test from 'ava';
import {diagnosisText} from '../../../src/cli/doctor.ts';
import {painter} from '../../../src/cli/terminal.ts';
import {diagnose} from '../../../src/doctor/diagnose.ts';
import {BETA, GAMMA, HEALTHY, seen} from '../../support/doctor-seen.ts';

test('a command for another node names that node in a line that a shell skips', t => {
	const glusterd = {port: 24_007, result: 'refused', problem: ''} as const;
	const diagnosis = diagnose({...HEALTHY, members: seen([{...BETA, glusterd}, GAMMA])});
	const text = diagnosisText(diagnosis, painter(false), 80);
	const pasted = /^# on beta, as root:\n(.+)\n\n/m.exec(text);
	t.is(pasted?.[1], diagnosis.findings[0]!.remedy.command ?? '');
	t.notThrows(() => execFileSync('sh', ['-n'], {input: pasted![0]}));
	const own = diagnose({...HEALTHY, glusterd: seen({kind: 'down', problem: 'x'})});
	t.notRegex(diagnosisText(own, painter(false), 80), /^#/m);
});
