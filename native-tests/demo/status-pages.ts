/** Publishes the nodes' status pages on the machine's loopback address, without connecting the machine to their network. */
import {once} from 'node:events';
import {closeSync, openSync} from 'node:fs';
import {createServer, get, type IncomingMessage, type ServerResponse} from 'node:http';
import {Socket, type AddressInfo} from 'node:net';
import {pipeline} from 'node:stream/promises';
import koffi from 'koffi';
import {type Host} from '../support/lab/lab-host.ts';

const PORT = 8080;
const AF_INET = 2;
/** SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC. */
const SOCKET_TYPE = 0x1 | 0x800 | 0x80000;
/** 127.0.0.1:8080 as the sockaddr_in of a little-endian machine; see ip(7). */
const PAGE_ADDRESS = Buffer.concat([Buffer.from([AF_INET, 0, PORT >> 8, PORT & 0xff, 127, 0, 0, 1])], 16);
/** Any local user can connect, and must not use up the supervisor's descriptors. */
const MAX_CONNECTIONS = 64;

const libc = koffi.load(null);
const setns = libc.func('int setns(int, int)');
const socket = libc.func('int socket(int, int, int)');
const connect = libc.func('int connect(int, const void *, int)');
const machineNetwork = openSync('/proc/self/ns/net', 'r');

/** Connects to hekafsd over the node's own loopback device, which works in a partition. Errors arrive on the socket. */
const connectToPage = (host: Host): Socket => {
	const nodeNetwork = openSync(`/proc/${host.namespaces.initPid}/ns/net`, 'r');
	try {
		// A socket stays in the network namespace in which it was created.
		if (setns(nodeNetwork, 0) !== 0) throw new Error(`cannot enter the network of ${host.name}`);
		const fd = socket(AF_INET, SOCKET_TYPE, 0) as number;
		connect(fd, PAGE_ADDRESS, PAGE_ADDRESS.length);
		return new Socket({fd, readable: true, writable: true});
	} finally {
		setns(machineNetwork, 0);
		closeSync(nodeNetwork);
	}
};

/** Replaces the links to other nodes' pages. Buffers at most a line, because the event stream never ends. */
async function* rewriteLinks(
	body: AsyncIterable<string>,
	pages: ReadonlyMap<string, string>,
): AsyncGenerator<string> {
	const rewrite = (text: string): string =>
		text.replaceAll(/http:\/\/(h\d):8080\//g, (link, name: string) => pages.get(name) ?? link);
	let rest = '';
	for await (const chunk of body) {
		rest += chunk;
		const end = rest.lastIndexOf('\n') + 1;
		yield rewrite(rest.slice(0, end));
		rest = rest.slice(end);
	}
	yield rewrite(rest);
}

const forwardRequest = async (
	host: Host,
	response: ServerResponse,
	pages: ReadonlyMap<string, string>,
): Promise<void> => {
	const connection = connectToPage(host).on('error', () => undefined);
	response.on('close', () => connection.destroy());
	const request = get({
		path: response.req.url,
		headers: {accept: response.req.headers.accept ?? '*/*'},
		createConnection: () => connection,
	});
	// After the response has begun, an error also ends the pipeline.
	request.on('error', () => undefined);
	const [page] = (await once(request, 'response')) as [IncomingMessage];
	delete page.headers['content-length'];
	response.writeHead(page.statusCode!, page.headers);
	await pipeline(rewriteLinks(page.setEncoding('utf8'), pages), response);
};

/**
 * Starts a proxy for each node, which sends only plain GET requests. h1 gets port 8081 and so on, or any free port if
 * that one is in use.
 * @returns The URL of each page, by host name.
 */
export const publishStatusPages = async (hosts: readonly Host[]): Promise<ReadonlyMap<string, string>> => {
	const pages = new Map<string, string>();
	for (const host of hosts) {
		const server = createServer((_request, response) => {
			forwardRequest(host, response, pages).catch(() => {
				if (response.headersSent) response.destroy();
				else response.writeHead(502).end(`hekafsd is not running on ${host.name}\n`);
			});
		});
		server.maxConnections = MAX_CONNECTIONS;
		const listen = async (port: number): Promise<unknown> =>
			once(server.listen(port, '127.0.0.1'), 'listening');
		await listen(PORT + host.index).catch(async () => listen(0));
		pages.set(host.name, `http://127.0.0.1:${(server.address() as AddressInfo).port}/`);
	}
	return pages;
};
