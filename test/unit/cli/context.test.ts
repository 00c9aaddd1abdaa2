/** How the lines of a response reach the command of a holder. */
import test, {type ExecutionContext} from 'ava';
import {type CommandContext, type Holder, runOperation} from '../../../src/cli/context.ts';
import {HekafsError} from '../../../src/system/errors.ts';
import {recordingControl, startNode} from '../../support/http-node.ts';

/** Reads a log with the lines 1 to 3 into `received`. */
const readLog = async (t: ExecutionContext, confineLine: Holder['confineLine'], received: string[]) => {
	const node = await startNode({
		control: {
			...recordingControl([]),
			async log(_request, {line}) {
				for (const text of ['1', '2', '3']) line(text);
				return Promise.resolve({text: ''});
			},
		},
	});
	t.teardown(async () => node[Symbol.asyncDispose]());
	// Cast: an operation without progress or a result uses only these parts.
	const context = {
		holder: {confineRequest: (_path: string, body: unknown) => body, confineLine},
		terminal: {},
		socketPath: () => node.socketPath,
		signal: new AbortController().signal,
		verbose: () => false,
	} as unknown as CommandContext;
	return runOperation(context, '/v1/log', {}, line => received.push(line));
};

test("a holder's lines stay in order while one needs a request of its own", async t => {
	const received: string[] = [];
	const confineLine: Holder['confineLine'] = async (context, path, line) => {
		if (line === '1') await runOperation(context, path, {});
		return `confined ${line}`;
	};
	await readLog(t, confineLine, received);
	t.deepEqual(received, ['confined 1', 'confined 2', 'confined 3']);
});

test('a line that cannot be confined fails the operation, and no later line arrives', async t => {
	const [received, error] = [[] as string[], new HekafsError('HEKAFS_REFUSED', 'no')];
	const confineLine: Holder['confineLine'] = async (_context, _path, line) =>
		line === '2' ? Promise.reject(error) : line;
	await t.throwsAsync(readLog(t, confineLine, received), {is: error});
	t.deepEqual(received, ['1']);
});
