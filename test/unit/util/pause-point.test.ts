/** Tests the hook with which tests pause a change of the server set. */
import {existsSync, mkdtempSync, rmSync, writeFileSync} from 'node:fs';
import {tmpdir} from 'node:os';
import {join} from 'node:path';
import {setTimeout as delay} from 'node:timers/promises';
import test from 'ava';
import {pausePoint} from '../../../src/util/pause-point.ts';

test('creates no hook without a directory', t => {
	t.is(
		pausePoint(undefined, () => t.fail()),
		undefined,
	);
	t.is(
		pausePoint('', () => t.fail()),
		undefined,
	);
});

test('pauses once at the requested step, and continues when the file is removed', async t => {
	const directory = mkdtempSync(join(tmpdir(), 'hekafs-pause-'));
	t.teardown(() => rmSync(directory, {recursive: true}));
	const said: string[] = [];
	const at = pausePoint(directory, text => said.push(text))!;
	await at('before:3');
	writeFileSync(join(directory, 'at'), 'before:3\n');
	await at('before:2');
	let wentOn = false;
	const waiting = at('before:3').then(() => (wentOn = true));
	await delay(50);
	t.false(wentOn);
	t.false(existsSync(join(directory, 'at')));
	rmSync(join(directory, 'paused'));
	await waiting;
	await at('before:3');
	t.deepEqual(said, ['paused at before:3 (HEKAFS_PAUSE_DIR)']);
});

test('does not pause if the directory is missing', async t => {
	await t.notThrowsAsync(pausePoint('/nonexistent/pause', () => t.fail())!('before:1'));
});
