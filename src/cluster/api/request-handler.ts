/**
 * Dispatches one HTTP request: finds its route, checks transport, method, size and client certificate, and runs the
 * handler.
 */
import {once} from 'node:events';
import {open} from 'node:fs/promises';
import {type IncomingMessage, type ServerResponse} from 'node:http';
import {pipeline} from 'node:stream/promises';
import {TLSSocket} from 'node:tls';
import createDebug from 'debug';
import {abortWith} from '../../system/util/abort-with.ts';
import {HekafsError} from '../../system/errors.ts';
import {PAGE_HEADERS} from './page/document.ts';
import {type EventStreams} from './page/events.ts';
import {type Credentials} from '../../membership/keys/key-store.ts';
import {getPeerCertificate} from '../../membership/keys/tls-client.ts';
import {type NodeUuid} from '../../membership/ids.ts';
import {computeFingerprint, type Fingerprint} from '../../membership/keyring.ts';
import {realClock, startInterval, withTimeout} from '../../system/util/wait.ts';
import {toErrorBody, HttpError, sendResponse, sendError} from './responses.ts';
import {type ControlMessage} from './control.ts';
import {PEER_MAX_BODY_BYTES} from './peer-endpoints.ts';
import {type HttpTransport, allowedMethods, type Route, TEXT_TYPE} from './routes.ts';
import {type DownloadSender} from './endpoint.ts';

const tooLargeError = (maxBytes: number): HttpError =>
	new HttpError(413, `the request body exceeds ${maxBytes} bytes`, 'Send a smaller request.', {
		// The rest of the request is not read.
		connection: 'close',
	});

/**
 * Reads the body of a request.
 * @throws HttpError 413 above `maxBytes`; HekafsError HEKAFS_USAGE if the body is truncated.
 */
const readBody = async (request: IncomingMessage, maxBytes: number): Promise<Buffer> => {
	if (Number(request.headers['content-length'] ?? 0) > maxBytes) throw tooLargeError(maxBytes);
	const chunks: Buffer[] = [];
	let length = 0;
	return await new Promise<Buffer>((resolve, reject) => {
		request.on('data', (chunk: Buffer) => {
			length += chunk.length;
			if (length > maxBytes) {
				request.removeAllListeners('data');
				request.pause();
				reject(tooLargeError(maxBytes));
			} else chunks.push(chunk);
		});
		request.once('end', () => resolve(Buffer.concat(chunks)));
		request.once('close', () => reject(new HekafsError('HEKAFS_USAGE', 'the request body is incomplete')));
		request.once('error', error =>
			reject(new HekafsError('HEKAFS_USAGE', 'the request body is incomplete', {cause: error})),
		);
	});
};

/** Parses a body as JSON; an empty body counts as `{}`. @throws HekafsError HEKAFS_USAGE */
const parseJsonBody = (body: Buffer): unknown => {
	if (body.length === 0) return {};
	try {
		return JSON.parse(body.toString('utf8')) as unknown;
	} catch (error) {
		throw new HekafsError('HEKAFS_USAGE', 'the request body is not JSON', {cause: error});
	}
};

const debug = createDebug('hekafs:http');

/** Interval of the empty lines that show the daemon is alive during a long operation. */
const HEARTBEAT_MS = 2000;
/**
 * A client is disconnected if this much output is unread and no write completes for this many heartbeats. All existing
 * records of a log count as one write.
 */
const UNREAD_MAX_BYTES = 16 * 2 ** 20;
const MAX_STALLED_HEARTBEATS = 300;
/** A peer's request is abandoned after this time. */
const PEER_DEADLINE_MS = 60_000;

export interface RequestHandlerOptions {
	readonly routes: readonly Route[];
	readonly credentials: Credentials;
	/** Called for each request whose client has authenticated as a member. */
	readonly onMember: (request: IncomingMessage, response: ServerResponse, key: Fingerprint) => void;
	readonly eventStreams: EventStreams;
	/** Aborted when the server closes. */
	readonly closing: AbortSignal;
}

type RouteOf<K extends Route['kind']> = Extract<Route, {kind: K}>;
interface Exchange {
	readonly request: IncomingMessage;
	readonly response: ServerResponse;
	/** Aborted when the client disconnects or the server closes. */
	readonly signal: AbortSignal;
}

const unauthenticatedError = (problem: string): HekafsError =>
	new HekafsError('HEKAFS_UNAUTHENTICATED', problem, {
		remedy:
			'Run `hfs_config token` on a member, then `hfs_config join TOKEN` on the node that sent the request.',
	});

const findRoute = (
	routes: readonly Route[],
	transport: HttpTransport,
	method: string,
	path: string,
): Route => {
	const route = routes.find(r => r.path === path && r.transports.includes(transport));
	if (route === undefined)
		throw new HttpError(404, `path not found: ${path.slice(0, 200)}`, 'GET / lists the available paths.');
	const methods = allowedMethods(route);
	if (!methods.includes(method))
		throw new HttpError(405, `${path} does not allow ${method}`, `Use ${methods.join(' or ')}.`, {
			allow: methods.join(', '),
		});
	return route;
};

/** The declared length lets the client detect a truncated file. */
const DOWNLOAD_HEADERS = {'content-type': 'application/octet-stream', 'cache-control': 'no-store'};

const sendFile = async (response: ServerResponse, file: string): Promise<void> => {
	await using handle = await open(file);
	response.writeHead(200, {...DOWNLOAD_HEADERS, 'content-length': (await handle.stat()).size});
	await pipeline(handle.createReadStream(), response);
};

/** An error before the first chunk becomes an error response. A later one omits the last chunk of HTTP's framing. */
const sendStream = async (response: ServerResponse, stream: AsyncGenerator<Buffer>): Promise<void> => {
	const first = await stream.next();
	response.writeHead(200, DOWNLOAD_HEADERS);
	if (first.done !== true) response.write(first.value);
	await pipeline(stream, response);
};

/** The key is checked against the keyring for every request, so a revocation also applies to connections that are already open. */
const handlePeerRequest = async (
	route: RouteOf<'peer' | 'download' | 'enrollment'>,
	{request, response, signal}: Exchange,
	{credentials, onMember}: RequestHandlerOptions,
): Promise<void> => {
	const certificate = request.socket instanceof TLSSocket ? getPeerCertificate(request.socket) : undefined;
	if (certificate === undefined) throw unauthenticatedError('the client presented no certificate');
	const key = computeFingerprint(certificate);
	const from = credentials.keyring.findOwner(key);
	if (from !== undefined) onMember(request, response, key);
	const requireMember = (): NodeUuid => {
		if (from !== undefined) return from;
		throw unauthenticatedError("the client's key is not in the keyring, or was revoked");
	};
	if (route.kind === 'download') {
		requireMember();
		const body = await readBody(request, PEER_MAX_BODY_BYTES);
		const send: DownloadSender = async content =>
			typeof content === 'string' ? sendFile(response, content) : sendStream(response, content);
		await route.handle(body, send, signal);
		return;
	}
	const handle = async (): Promise<object> => {
		if (route.kind === 'enrollment') {
			const maxBytes = route.maxBodyBytes?.[from === undefined ? 'others' : 'members'];
			return route.handle(await readBody(request, maxBytes ?? PEER_MAX_BODY_BYTES), certificate);
		}
		const context = {from: requireMember(), signal};
		return route.handle(await readBody(request, PEER_MAX_BODY_BYTES), context);
	};
	const reply = await withTimeout(handle(), PEER_DEADLINE_MS, () => {
		throw new HekafsError('HEKAFS_TIMEOUT', `${route.path} took longer than ${PEER_DEADLINE_MS / 1000} s`);
	});
	sendResponse(response, 200, 'application/json; charset=utf-8', JSON.stringify(reply));
};

const handleOperation = async (
	route: RouteOf<'operation'>,
	{request, response, signal}: Exchange,
): Promise<void> => {
	const body = parseJsonBody(await readBody(request, route.maxBodyBytes));
	response.writeHead(200, {
		'content-type': 'application/x-ndjson; charset=utf-8',
		'cache-control': 'no-store',
	});
	response.flushHeaders();
	const write = (message: ControlMessage): void => {
		if (!response.destroyed && !response.writableEnded) response.write(`${JSON.stringify(message)}\n`);
	};
	let unread = 0;
	let stalledHeartbeats = 0;
	const heartbeat = startInterval(realClock, HEARTBEAT_MS, () => {
		if (response.destroyed) return;
		// A suspended client, such as `log --follow` after Ctrl-Z, must not fill the daemon's memory.
		stalledHeartbeats =
			response.writableLength > UNREAD_MAX_BYTES && response.writableLength >= unread
				? stalledHeartbeats + 1
				: 0;
		unread = response.writableLength;
		if (stalledHeartbeats > MAX_STALLED_HEARTBEATS) response.destroy();
		else response.write('\n');
	});
	try {
		const result = await route.run(body, {
			signal,
			line: text => write({type: 'line', text}),
			async drain() {
				if (response.writableNeedDrain) await once(response, 'drain', {signal});
			},
			progress: (text, done, total, step) =>
				write({
					type: 'progress',
					text,
					...(done === undefined ? {} : {done}),
					...(total === undefined ? {} : {total}),
					...(step === undefined ? {} : {step}),
				}),
		});
		write({type: 'result', ...result});
	} catch (error) {
		debug('%s failed: %O', route.path, error);
		write({type: 'error', ...toErrorBody(error)});
	} finally {
		heartbeat.stop();
		response.end();
	}
};

const dispatch = async (
	transport: HttpTransport,
	exchange: Exchange,
	options: RequestHandlerOptions,
): Promise<void> => {
	const {request, response, signal} = exchange;
	const [path = ''] = (request.url ?? '').split('?', 1);
	const route = findRoute(options.routes, transport, request.method ?? '', path);
	switch (route.kind) {
		case 'text':
			sendResponse(response, 200, route.contentType, route.text(transport));
			break;
		case 'page':
			if (request.headers.accept?.includes('text/html') === true)
				sendResponse(response, 200, 'text/html; charset=utf-8', route.page(), PAGE_HEADERS);
			else sendResponse(response, 200, TEXT_TYPE, route.text(), {vary: 'accept'});
			break;
		case 'events':
			options.eventStreams.serve(response, {sections: route.sections, signal});
			break;
		case 'query':
			sendResponse(response, 200, route.contentType, await route.query());
			break;
		case 'peer':
		case 'download':
		case 'enrollment':
			await handlePeerRequest(route, exchange, options);
			break;
		case 'operation':
			await handleOperation(route, exchange);
			break;
		default:
			route satisfies never;
	}
};

/**
 * Creates a listener for node:http's `request` event. The listener never throws, and always responds or closes the
 * connection.
 */
export const createRequestHandler =
	(listener: 'tcp' | 'socket', options: RequestHandlerOptions) =>
	(request: IncomingMessage, response: ServerResponse): void => {
		const transport = request.socket instanceof TLSSocket ? 'tls' : listener;
		const disconnected = new AbortController();
		const {signal} = disconnected;
		const unlink = abortWith(options.closing, disconnected);
		request.on('error', error => debug('request: %s', error.message));
		response.on('error', error => debug('response: %s', error.message));
		response.on('close', () => {
			unlink();
			if (!response.writableFinished) disconnected.abort(new Error('the client disconnected'));
		});
		dispatch(transport, {request, response, signal}, options).catch((error: unknown) => {
			debug('%s %s: %s', request.method, request.url, error instanceof Error ? error.message : error);
			sendError(response, error);
			// Unread body bytes would be parsed as the next request.
			if (!request.complete) response.once('finish', () => request.destroy());
		});
	};
