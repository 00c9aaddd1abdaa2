/** The event stream of the status page: incremental updates, the client limit, heartbeats and slow clients. */
import {once, setMaxListeners} from 'node:events';
import {createServer, type Server} from 'node:http';
import {connect, type AddressInfo} from 'node:net';
import test from 'ava';
import {
	MAX_EVENT_CLIENTS,
	EventStreams,
	type EventStreamOptions,
} from '../../../../../src/cluster/api/page/events.ts';
import {sendError} from '../../../../../src/cluster/api/responses.ts';
import {startNode} from '../../../../support/http-node.ts';

interface EventServer extends AsyncDisposable {
	readonly url: string;
	readonly port: number;
	readonly streams: EventStreams;
	readonly closing: AbortController;
}

const serve = async (options: Omit<EventStreamOptions, 'signal'>): Promise<EventServer> => {
	const streams = new EventStreams();
	const closing = new AbortController();
	// In hekafsd, each request has its own signal.
	setMaxListeners(0, closing.signal);
	const server: Server = createServer((_request, response) => {
		try {
			streams.serve(response, {...options, signal: closing.signal});
		} catch (error) {
			sendError(response, error);
		}
	}).listen(0, '127.0.0.1');
	await once(server, 'listening');
	const {port} = server.address() as AddressInfo;
	return {
		url: `http://127.0.0.1:${port}/`,
		port,
		streams,
		closing,
		async [Symbol.asyncDispose]() {
			closing.abort();
			server.closeAllConnections();
			server.close();
			await once(server, 'close');
		},
	};
};

const until = async (condition: () => boolean, what: string): Promise<void> => {
	for (const end = Date.now() + 10_000; !condition();) {
		if (Date.now() > end) throw new Error(`timed out waiting until ${what}`);
		await new Promise(resolve => setTimeout(resolve, 5));
	}
};

/** Collects the stream in the background. */
const listen = (response: Response): {readonly text: () => string; readonly ended: Promise<void>} => {
	let text = '';
	const ended = (async () => {
		for await (const chunk of response.body!.pipeThrough(new TextDecoderStream())) text += chunk;
	})();
	return {text: () => text, ended};
};
const parseEvents = (text: string): Record<string, string>[] =>
	[...text.matchAll(/^data: (.*)$/gm)].map(
		match => (JSON.parse(match[1]!) as {sections: Record<string, string>}).sections,
	);

test('sends all sections first, then only changes and heartbeats', async t => {
	let now: Record<string, string> = {a: '1', b: '1\n2'};
	await using eventServer = await serve({sections: () => now, pollMs: 5, heartbeatMs: 20});
	const response = await fetch(eventServer.url);
	t.is(response.headers.get('content-type'), 'text/event-stream; charset=utf-8');
	t.is(response.headers.get('cache-control'), 'no-store');
	const stream = listen(response);
	await until(() => (stream.text().match(/^:$/gm) ?? []).length > 1, 'two heartbeats have arrived');
	now = {a: '1', b: '3'};
	await until(() => parseEvents(stream.text()).length > 1, 'a second event has arrived');
	t.deepEqual(parseEvents(stream.text()), [{a: '1', b: '1\n2'}, {b: '3'}]);
	eventServer.closing.abort();
	await stream.ended;
	await until(() => eventServer.streams.count === 0, 'all clients are gone');
});

test('returns 503 above the client limit until a client disconnects', async t => {
	await using eventServer = await serve({sections: () => ({a: '1'})});
	const disconnect = Array.from({length: MAX_EVENT_CLIENTS}, () => new AbortController());
	await Promise.all(disconnect.map(async ({signal}) => fetch(eventServer.url, {signal})));
	const refused = await fetch(eventServer.url);
	t.is(refused.status, 503);
	t.is(refused.headers.get('retry-after'), '10');
	disconnect[0]!.abort();
	await until(() => eventServer.streams.count === MAX_EVENT_CLIENTS - 1, 'one client has disconnected');
	t.is((await fetch(eventServer.url)).status, 200);
	for (const each of disconnect.slice(1)) each.abort();
});

test('disconnects a client that does not read', async t => {
	let n = 0;
	await using eventServer = await serve({sections: () => ({a: `${n++}`.padEnd(200_000, '.')}), pollMs: 1});
	const socket = connect(eventServer.port, '127.0.0.1', () =>
		socket.write('GET / HTTP/1.1\r\nHost: x\r\n\r\n'),
	);
	socket.on('error', () => undefined);
	socket.pause();
	await until(() => eventServer.streams.count === 1, 'the client is connected');
	await until(() => eventServer.streams.count === 0, 'the client is disconnected');
	t.true(n > 2);
	socket.destroy();
});

test('closes the stream if rendering fails', async t => {
	let fail = false;
	const sections = (): Record<string, string> => {
		if (fail) throw new Error('broken');
		return {a: '1'};
	};
	await using eventServer = await serve({sections, pollMs: 5});
	const stream = listen(await fetch(eventServer.url));
	await until(() => parseEvents(stream.text()).length === 1, 'the first event has arrived');
	fail = true;
	await t.throwsAsync(stream.ended);
	await until(() => eventServer.streams.count === 0, 'all clients are gone');
});

test('serves HTML to browsers and text to other clients, and streams events', async t => {
	await using node = await startNode();
	const url = `http://127.0.0.1:${node.port}`;
	const page = await fetch(`${url}/`, {headers: {accept: 'text/html,*/*;q=0.8'}});
	t.is(page.headers.get('content-type'), 'text/html; charset=utf-8');
	t.regex(page.headers.get('content-security-policy')!, /default-src 'none'/);
	t.is(page.headers.get('x-content-type-options'), 'nosniff');
	t.is(page.headers.get('x-frame-options'), 'DENY');
	t.is(page.headers.get('referrer-policy'), 'no-referrer');
	t.regex(await page.text(), /^<!doctype html>\n<html lang="en">/);
	t.regex(await (await fetch(`${url}/`)).text(), /GET \/v1\/events/);
	t.is((await fetch(`${url}/v1/events`, {method: 'POST'})).status, 405);
	const disconnect = new AbortController();
	const events = await fetch(`${url}/v1/events`, {signal: disconnect.signal});
	const reader = events.body!.getReader();
	let text = '';
	while (!text.includes('data: ')) text += Buffer.from((await reader.read()).value).toString();
	t.true('health' in parseEvents(text)[0]!);
	disconnect.abort();
});
