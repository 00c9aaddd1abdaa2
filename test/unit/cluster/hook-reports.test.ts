/** Gathering the results of hooks from peers of this and the previous version. */
import test from 'ava';
import {createHookReporter, type HookReport} from '../../../src/cluster/hook-reports.ts';
import {assumeBytePath} from '../../../src/system/util/byte-path.ts';
import {createPeerClient, listenAsNodeA, NODE_A, NODE_B, startNode} from '../../support/http-node.ts';

const path = assumeBytePath('p');

/** Asks NODE_A about the present content of `path`. */
const query = async (port: number): Promise<readonly HookReport[]> => {
	const reports: HookReport[] = [];
	await createHookReporter(
		NODE_B,
		() => [{uuid: NODE_A, addresses: [], connected: true, answers: true}],
		await createPeerClient(port),
		{
			getHookResults: () => ({isComplete: true, results: [], warning: undefined}),
		},
	).awaitHooks(
		{path, timeoutMs: 10_000, failsFast: false},
		{
			line: text => reports.push(JSON.parse(text) as HookReport),
			progress: () => undefined,
			signal: new AbortController().signal,
		},
	);
	return reports.filter(({node}) => node === NODE_A);
};

test('a peer reports on the present content of a path', async t => {
	await using peer = await startNode({
		deployments: createHookReporter(NODE_A, () => [], await createPeerClient(0), {
			getHookResults: request => ({
				isComplete: true,
				results: [{hook: 'h', problem: `${request.isQuery} ${request.path}`}],
				warning: undefined,
			}),
		}),
	});
	t.like(await query(peer.port), [{hook: 'h', result: 'failed', problem: 'true p'}]);
});

test('a peer with version 0.4.0 gives unknown instead of a timeout', async t => {
	const port = await listenAsNodeA(t, ({url}, response) => {
		if (url === '/v1/peer/hook-results') response.end(JSON.stringify({isComplete: false, results: []}));
		else
			response.writeHead(404).end(JSON.stringify({code: 'HEKAFS_USAGE', message: `path not found: ${url}`}));
	});
	t.like(await query(port), [{hook: null, result: 'unknown'}]);
});
