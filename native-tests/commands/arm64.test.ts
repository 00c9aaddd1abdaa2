/** Builds the arm64 package and runs it on Debian's arm64 kernel, under emulation on an amd64 machine. */
import {type ExecutionContext} from 'ava';
import {diffOverGluster, listCrashedCases, type PosixResults} from '../support/clients/posix-answers.ts';
import {buildPackage, scriptPath} from '../support/debian-package.ts';
import {runCommand} from '../support/lab/run-command.ts';
import {soakTest} from '../support/requirements.ts';

const EMULATION_LIMIT_MS = 4_200_000;

let building: Promise<string> | undefined;

/** Runs smoke-package.sh, and returns its output. */
const runSmokeTest = async (t: ExecutionContext, ...options: string[]): Promise<string> => {
	building ??= buildPackage({architecture: 'arm64'});
	const smoke = await runCommand([], [scriptPath('smoke-package.sh'), ...options, await building], {
		timeoutMs: EMULATION_LIMIT_MS,
	});
	t.is(smoke.exitCode, 0, smoke.stdout + smoke.stderr);
	return smoke.stdout;
};

soakTest(
	['root', 'debhelper', 'qemu'],
	'the arm64 package supports bootstrap, upgrade, automount, removal and reinstallation',
	async t => {
		const output = await runSmokeTest(t);
		t.log(output);
		t.regex(output, /✔ the first access mounts the filesystem/);
	},
);

soakTest(['root', 'debhelper', 'qemu'], 'files on arm64 behave as on the backing filesystem', async t => {
	const output = await runSmokeTest(t, '--posix');
	const parseResults = (name: string): PosixResults =>
		JSON.parse(new RegExp(`^${name}: (.*)`, 'm').exec(output)![1]!) as PosixResults;
	const actual = parseResults('overlay');
	t.true(Object.keys(actual).length > 100);
	t.deepEqual(listCrashedCases(actual), []);
	t.deepEqual(diffOverGluster(actual, parseResults('gluster'), parseResults('localfs')), []);
});
