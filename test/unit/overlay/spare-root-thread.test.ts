/** The spare root thread runs while a switch is expected and exits otherwise. */
import {setTimeout as sleep} from 'node:timers/promises';
import {type Worker} from 'node:worker_threads';
import test from 'ava';
import {createGateBuffer} from '../../../src/membership/gate.ts';
import {SpareRootThread} from '../../../src/overlay/generations/generation-root.ts';
import {createSharedState} from '../../../src/overlay/shared-state.ts';

const HANDLES = 64;
const IDLE_TIMEOUT_MS = 200;
const DEADLINE_MS = 10_000;

test('the spare thread exits when idle, but not while a switch is expected', async t => {
	const next = new SpareRootThread(createSharedState(createGateBuffer(), HANDLES), IDLE_TIMEOUT_MS);
	const started = new Promise<Worker>(resolve => process.once('worker', resolve));
	next.expect(true);
	await next.prestart();
	const ended = new Promise<string>(
		resolve => void started.then(worker => worker.once('exit', () => resolve('ended'))),
	);
	t.is(await Promise.race([ended, sleep(2 * IDLE_TIMEOUT_MS, 'there')]), 'there');
	next.expect(false);
	t.is(await Promise.race([ended, sleep(DEADLINE_MS, 'there')]), 'ended');
});
