/** Calls and streams through the real subprocess. */
import {execFileSync} from 'node:child_process';
import {randomBytes} from 'node:crypto';
import * as fs from 'node:fs';
import {tmpdir} from 'node:os';
import {join} from 'node:path';
import {buffer} from 'node:stream/consumers';
import test, {type ExecutionContext} from 'ava';
import {BrickSubprocess} from '../../../src/repair/brick-subprocess.ts';
import type * as sourceReader from '../../../src/repair/quorum-loss/read-source.ts';

/** Far more than a FIFO holds. */
const CONTENT = randomBytes(4 << 20);

const setUp = (t: ExecutionContext) => {
	const scratch = fs.mkdtempSync(join(tmpdir(), 'hekafs-subprocess-'));
	t.teardown(() => fs.rmSync(scratch, {recursive: true}));
	const [tree, run] = [join(scratch, 'tree'), join(scratch, 'run')];
	for (const directory of [tree, run]) fs.mkdirSync(directory);
	fs.writeFileSync(join(tree, 'file'), CONTENT);
	const subprocess = new BrickSubprocess<typeof sourceReader>(run);
	const stream = (signal = new AbortController().signal) =>
		subprocess.stream('archiveSource', [tree, 'backup'], signal);
	return {tree, run, subprocess, stream};
};

test('streams an archive from the subprocess, and removes the FIFO', async t => {
	const {run, stream} = setUp(t);
	const input = await buffer(stream());
	t.true(execFileSync('tar', ['-xO', './file'], {input, maxBuffer: input.length}).equals(CONTENT));
	t.deepEqual(fs.readdirSync(run), []);
});

test('throws the error of the subprocess with its code, also after a stream has begun', async t => {
	const {tree, subprocess, stream} = setUp(t);
	await t.throwsAsync(subprocess.call('scanSource', [tree, 'mirror']), {code: 'HEKAFS_REFUSED'});
	const chunks = stream();
	await chunks.next();
	fs.appendFileSync(join(tree, 'file'), 'x');
	await t.throwsAsync(buffer(chunks), {code: 'HEKAFS_BUSY', message: /"file" changed/});
});

test('a stream from the subprocess that is aborted or abandoned leaves no FIFO', async t => {
	const {run, stream} = setUp(t);
	const stopping = new AbortController();
	const [aborted, abandoned] = [stream(stopping.signal), stream()];
	await Promise.all([aborted.next(), abandoned.next()]);
	stopping.abort(new Error('cancelled'));
	await t.throwsAsync(buffer(aborted), {message: 'cancelled'});
	await abandoned.return([]);
	t.deepEqual(fs.readdirSync(run), []);
});
