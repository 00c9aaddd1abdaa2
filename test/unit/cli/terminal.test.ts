/** Progress output in a pipe and on a terminal, and the confirmation prompt. */
import {spawnSync} from 'node:child_process';
import {PassThrough} from 'node:stream';
import test from 'ava';
import {
	formatProgressCount,
	createProgressDisplay,
	RateMeter,
	type Terminal,
} from '../../../src/cli/terminal.ts';

/** Creates a terminal that records its output. cli-progress draws only on a stream that claims to be a TTY. */
const createRecordingTerminal = (errIsTerminal: boolean): {terminal: Terminal; text: () => string} => {
	let written = '';
	const errStream = Object.assign(new PassThrough(), {
		isTTY: true,
		cursorTo: () => true,
		clearLine: () => true,
		moveCursor: () => true,
		columns: 100,
	});
	errStream.on('data', (chunk: Buffer) => (written += chunk.toString()));
	return {
		text: () => written,
		terminal: {
			out: () => undefined,
			err: text => (written += text),
			outColours: false,
			outIsTerminal: false,
			errIsTerminal,
			errStream,
			width: 100,
			ask: async () => Promise.resolve(undefined),
		},
	};
};

test('prints one line per step in a pipe and drops repeats', t => {
	const {terminal, text} = createRecordingTerminal(false);
	const progress = createProgressDisplay(terminal);
	progress.step('take the lock', 1, 18);
	progress.step('note: two servers', undefined, undefined);
	progress.step('filling', 0, 10);
	progress.step('filling', 0, 10);
	progress.step('filling', 10, 10);
	progress.clear();
	t.regex(
		text(),
		/^take the lock \(1 of 18\)\nnote: two servers\nfilling \(0 of 10\)\nfilling \(10 done, 0 pending, \d+\/s\)\n$/,
	);
});

test('draws a bar with counts, rate and estimate on a terminal', async t => {
	const {terminal, text} = createRecordingTerminal(true);
	const progress = createProgressDisplay(terminal);
	progress.step('filling', 0, 12);
	progress.step('filling', 6, 12);
	await new Promise(resolve => setTimeout(resolve, 150));
	progress.step('filling', 9, 12);
	progress.clear();
	t.regex(text(), /\[#+-+\] 9 done, 3 pending, \d+\/s, \d+ s left filling/);
});

test('restarts the rate when the text changes', t => {
	let nowMs = 0;
	const meter = new RateMeter(() => nowMs);
	t.is(meter.sample('a', 5), undefined);
	nowMs = 2000;
	t.is(meter.sample('a', 25), 10);
	t.is(meter.sample('b', 30), undefined);
	t.is(meter.sample('b', 40), undefined, 'no time has passed');
});

test('formats progress counts', t => {
	t.is(formatProgressCount(undefined, undefined, undefined), '');
	t.is(formatProgressCount(3, undefined, undefined), '3');
	t.is(formatProgressCount(3, 18, undefined), '3 of 18');
	t.is(formatProgressCount(3, 18, 1.6), '3 done, 15 pending, 2/s');
});

test('distinguishes the end of input at a prompt from an empty answer', t => {
	const module = new URL('../../../src/cli/terminal.js', import.meta.url).href;
	const code = `import {processTerminal} from '${module}';
		process.stdin.isTTY = process.stderr.isTTY = true;
		process.stderr.columns = 80;
		console.log(JSON.stringify(await processTerminal().ask('Sure? ', new AbortController().signal)));`;
	for (const [input, answer] of Object.entries({'\x04': 'null', '': 'null', '\n': '""'})) {
		const {stdout, status} = spawnSync(process.execPath, ['--input-type=module', '-e', code], {
			input,
			encoding: 'utf8',
		});
		t.deepEqual({stdout, status}, {stdout: `${answer}\n`, status: 0});
	}
});

test('NO_COLOR turns colour off on a terminal', t => {
	const module = new URL('../../../src/cli/terminal.js', import.meta.url).href;
	const code = `import {processTerminal} from '${module}';
		process.stdout.isTTY = true;
		process.stdout.write(String(processTerminal().outColours));`;
	const usesColour = (env: NodeJS.ProcessEnv): string =>
		spawnSync(process.execPath, ['--input-type=module', '-e', code], {env, encoding: 'utf8'}).stdout;
	t.deepEqual([usesColour({}), usesColour({NO_COLOR: '1'})], ['true', 'false']);
});
