/** Tests the hook with which tests pause a change of the server set. */
import {existsSync, mkdtempSync, rmSync, writeFileSync} from 'node:fs';
import {tmpdir} from 'node:os';
import {join} from 'node:path';
import {setTimeout as delay} from 'node:timers/promises';
import test from 'ava';
import {createPauseHook} from '../../../../src/system/util/pause-point.ts';

test('creates no hook without a directory', t => {
	t.is(
		createPauseHook(undefined, () => t.fail()),
		undefined,
	);
	t.is(
		createPauseHook('', () => t.fail()),
		undefined,
	);
});

test('pauses once at the requested step, and continues when the file is removed', async t => {
	const directory = mkdtempSync(join(tmpdir(), 'hekafs-pause-'));
	t.teardown(() => rmSync(directory, {recursive: true}));
	const logged: string[] = [];
	const at = createPauseHook(directory, text => logged.push(text))!;
	await at('before:3');
	writeFileSync(join(directory, 'at'), 'before:3\n');
	await at('before:2');
	let continued = false;
	const waiting = at('before:3').then(() => (continued = true));
	await delay(50);
	t.false(continued);
	t.false(existsSync(join(directory, 'at')));
	rmSync(join(directory, 'paused'));
	await waiting;
	await at('before:3');
	t.deepEqual(logged, ['paused at before:3 (HEKAFS_PAUSE_DIR)']);
});

test('does not pause if the directory is missing', async t => {
	await t.notThrowsAsync(createPauseHook('/nonexistent/pause', () => t.fail())!('before:1'));
});
