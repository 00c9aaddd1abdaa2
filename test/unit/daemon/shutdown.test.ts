import {readFileSync} from 'node:fs';
import test from 'ava';
import {STOP_DEADLINE_MS, stopComponents} from '../../../src/daemon/shutdown.ts';

test('stops components in order, and logs and skips those that fail or hang', async t => {
	const stopped: string[] = [];
	const logged: string[] = [];
	await stopComponents(
		text => logged.push(text),
		{
			first: () => void stopped.push('first'),
			fails: () => Promise.reject(new Error('no')),
			throws: () => {
				throw new Error('not at all');
			},
			hangs: () => new Promise(() => undefined),
			last: () => void stopped.push('last'),
		},
		50,
	);
	t.deepEqual(stopped, ['first', 'last']);
	t.is(logged.length, 3);
	t.regex(
		logged.join('\n'),
		/^stopping fails: .*no\nstopping throws: .*not at all\nstopping hangs: timed out after 50 ms$/s,
	);
});

const read = (path: string): string => readFileSync(new URL(`../../../../${path}`, import.meta.url), 'utf8');
const UNIT = 'packaging/systemd/hekafsd.service';
const UMOUNT = 'packaging/umount.fuse.hekafs';

test('every script and unit that stops hekafsd waits longer than its shutdown deadline', t => {
	const limits: ReadonlyArray<readonly [string, RegExp]> = [
		[UNIT, /^TimeoutStopSec=(\d+)$/m],
		[UMOUNT, /^readonly LIMIT_S=(\d+)$/m],
		['packaging/debian/hekafs.postinst', /"\$tries" -lt (\d+)/],
		['packaging/debian/hekafs.prerm', /"\$tries" -lt (\d+)/],
		['scripts/down.sh', /^readonly STOP_LIMIT_S=(\d+)$/m],
	];
	const seconds = STOP_DEADLINE_MS / 1000;
	for (const [path, limit] of limits) t.true(Number(limit.exec(read(path))?.[1]) > seconds, path);
	for (const path of [UNIT, UMOUNT, 'docs/reference/INTERFACE.md'])
		t.regex(
			read(path),
			new RegExp(`(kills itself if its shutdown takes ${seconds} s|after ${seconds} s it kills itself)`),
			path,
		);
});
