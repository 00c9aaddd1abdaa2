import {spawn} from 'node:child_process';
import {once} from 'node:events';
import test from 'ava';

const module = (path: string): string => new URL(`../../../../src/${path}.js`, import.meta.url).href;

/** Runs a subprocess, as hekafsd does to count pending heals, and waits for the signal meanwhile. */
const PROGRAM = `
import {run} from '${module('system/subprocess/command')}';
import {waitForStopSignal} from '${module('system/util/until-signal')}';
const signalled = waitForStopSignal();
run('sleep', ['30'], {timeoutMs: 30_000}).catch(() => undefined);
setTimeout(() => console.log('ready'), 500);
const signal = await signalled;
await new Promise(resolve => setTimeout(resolve, 200));
console.log('stopped in order after ' + signal);
process.exit();
`;

for (const signal of ['SIGTERM', 'SIGINT'] as const) {
	test(`shuts down cleanly on ${signal} while a subprocess runs`, async t => {
		const child = spawn(process.execPath, ['--input-type=module', '-e', PROGRAM], {
			stdio: ['ignore', 'pipe', 'inherit'],
		});
		let output = '';
		child.stdout.on('data', (data: Buffer) => {
			output += data.toString();
			if (output === 'ready\n') child.kill(signal);
		});
		t.deepEqual(await once(child, 'close'), [0, null]);
		t.is(output, `ready\nstopped in order after ${signal}\n`);
	});
}
