/** Tests that only pages which can be read back from their files are dropped. */
import {execFile} from 'node:child_process';
import {promisify} from 'node:util';
import test from 'ava';
import {findCleanMappings} from '../../../../src/system/posix/process-memory.ts';

const MODULE = new URL('../../../../src/system/posix/process-memory.js', import.meta.url).href;
const run = promisify(execFile);

const mapping = (range: string, access: string, file: string, anonymous: number): string =>
	`${range} ${access} 00400000 fe:00 1234                       ${file}
Size:               8192 kB
Rss:                4096 kB
Anonymous:          ${String(anonymous).padStart(6)} kB
VmFlags: rd ex mr mw me`;

test('selects only read-only file mappings without modified pages', t => {
	const smaps = [
		mapping('00400000-00c00000', 'r--p', '/usr/bin/node', 0),
		mapping('00c00000-01000000', 'r-xp', '/usr/bin/node', 0),
		mapping('01000000-01001000', 'r--p', '/usr/bin/node', 4),
		mapping('01001000-01002000', 'rw-p', '/usr/bin/node', 0),
		mapping('7f0000000000-7f0000001000', 'r-xp', '/usr/lib/libc.so.6', 0),
		'7f0000002000-7f0000003000 r--p 00000000 00:00 0',
		'Anonymous:             0 kB',
		'7ffd00000000-7ffd00001000 r-xp 00000000 00:00 0 [vdso]',
		'Anonymous:             0 kB',
	].join('\n');
	t.deepEqual(findCleanMappings(smaps), [
		{start: 0x400000n, length: 0x800000n},
		{start: 0xc00000n, length: 0x400000n},
		{start: 0x7f0000000000n, length: 0x1000n},
	]);
});

test('dropping the code pages reduces the RSS, and the process keeps working', async t => {
	const program = `
		const {dropCodePages} = await import(${JSON.stringify(MODULE)});
		const before = process.memoryUsage.rss();
		const ok = dropCodePages();
		const after = process.memoryUsage.rss();
		console.log(JSON.stringify({ok, saved: before - after, sorted: [3, 1, 2].toSorted().join('')}));`;
	const {stdout} = await run(process.execPath, ['--input-type=module', '-e', program]);
	const {ok, saved, sorted} = JSON.parse(stdout) as {ok: boolean; saved: number; sorted: string};
	t.true(ok);
	t.true(saved > 10 << 20, `${saved} bytes`);
	t.is(sorted, '123');
});

test('compacts a heap again only after it has grown, and not before each sleep', async t => {
	const program = `
		const {compactHeap, compactHeapBeforeSleep} = await import(${JSON.stringify(MODULE)});
		let collections = 0;
		globalThis.gc = () => collections++;
		const count = action => (action(), collections);
		const counts = [count(compactHeapBeforeSleep), count(compactHeap)];
		globalThis.grown = Buffer.alloc(32 << 20);
		console.log(...counts, count(compactHeapBeforeSleep), count(compactHeap));`;
	const {stdout} = await run(process.execPath, ['--input-type=module', '-e', program]);
	t.is(stdout, '1 1 1 2\n');
});
