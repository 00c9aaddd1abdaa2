/** The HTTP server of a node: status for everybody, signed requests of other nodes, control by hfs_config over a Unix socket. */
import {once} from 'node:events';
import {
	createServer,
	type IncomingMessage,
	type RequestListener,
	type Server,
	type ServerOptions,
	type ServerResponse,
} from 'node:http';
import {type AddressInfo, type Socket} from 'node:net';
import createDebug from 'debug';
import {HekafsError} from '../errors.ts';
import {Watchers} from './page/events.ts';
import {type NodeUuid} from '../membership/ids.ts';
import {requestHandler} from './request-handler.ts';
import {type RouteHandlers, routeTable} from './routes.ts';
import {SignatureVerifier} from './sign.ts';
import {listenOnUnixSocket} from './unix-socket.ts';

const debug = createDebug('hekafs:http');

const PLACES = 256;

/** A limited number of connections. When all are in use, a new one replaces the slowest. */
class ConnectionSlots {
	/** Oldest first, each with the request that is being answered. */
	readonly #taken = new Map<Socket, IncomingMessage | undefined>();

	take(socket: Socket): void {
		if (this.#taken.size === PLACES) this.#cutSlowest();
		this.#taken.set(socket, undefined);
		socket.once('close', () => this.#taken.delete(socket));
	}

	/** Called when the headers of a request are complete. */
	answer(request: IncomingMessage, response: ServerResponse): void {
		const {socket} = request;
		if (!this.#taken.has(socket)) return;
		this.#taken.set(socket, request);
		response.once('close', () => {
			if (this.#taken.has(socket)) this.#taken.set(socket, undefined);
		});
	}

	/** Closes the oldest connection without a whole request or, if there is none, the oldest whose answer was not read. */
	#cutSlowest(): void {
		const all = [...this.#taken];
		const [slowest] = all.find(([, request]) => request?.complete !== true) ?? all[0]!;
		this.#taken.delete(slowest);
		slowest.destroy();
	}
}

/** Limits against slow, many or huge senders. */
const LIMITS = {
	maxHeaderSize: 8 * 1024,
	headersTimeout: 5000,
	requestTimeout: 10_000,
	/** Each check wakes the process, also when there is no connection. */
	connectionsCheckingInterval: 2500,
	keepAliveTimeout: 5000,
	/** `false`: several Host headers or none are no reason to refuse; we don't use them. */
	requireHostHeader: false,
} as const satisfies ServerOptions;
const MAX_HEADERS = 64;
const MAX_REQUESTS_PER_SOCKET = 100;
/** An idle connection is closed after this time, which is longer than a peer's request may take. */
const IDLE_TIMEOUT_MS = 65_000;
const CLOSE_GRACE_MS = 500;

export interface HttpServerOptions extends RouteHandlers {
	/** Null: no TCP at all. Port 0: any free one. */
	readonly tcp: {readonly host: string; readonly port: number} | null;
	readonly socketPath: string;
	/** This node; signed requests must be addressed to it. */
	readonly self: () => NodeUuid;
	/** The shared secret, 64 hexadecimal digits; undefined while it isn't known. */
	readonly secret: () => Promise<string | undefined>;
	/** IP addresses of the other nodes, which have connections of their own, so that other clients can't lock them out. */
	readonly members: () => ReadonlySet<string>;
	/** Time since 1970 in milliseconds. */
	readonly now?: () => number;
}

export interface HttpServer extends AsyncDisposable {
	/** The TCP port in use; undefined without TCP. */
	readonly port: number | undefined;
	readonly socketPath: string;
}

const listenFailed = (error: unknown, host: string, port: number): HekafsError => {
	const code = error instanceof Error && 'code' in error ? error.code : undefined;
	const where = host.includes(':') ? `[${host}]:${port}` : `${host}:${port}`;
	switch (code) {
		case 'EADDRINUSE':
			return new HekafsError('HEKAFS_PORT_IN_USE', `another program already listens on ${where}`, {
				remedy: 'Stop it, or choose another address or port with --listen ADDR:PORT.',
			});
		case 'EACCES':
			return new HekafsError('HEKAFS_NOT_ROOT', `no permission to listen on ${where}`, {
				remedy: 'Start hekafsd as root, or choose a port above 1023 with --listen ADDR:PORT.',
			});
		default:
			return new HekafsError('HEKAFS_USAGE', `can't listen on ${where}`, {
				cause: error,
				remedy: 'Give an address of this machine with --listen ADDR:PORT; 0.0.0.0 stands for all.',
			});
	}
};

const listenOnTcp = async (server: Server, host: string, port: number): Promise<number> => {
	try {
		server.listen({host, port});
		await once(server, 'listening');
	} catch (error) {
		throw listenFailed(error, host, port);
	}
	return (server.address() as AddressInfo).port;
};

const closeServer = async (server: Server): Promise<void> => {
	if (!server.listening) return;
	const closed = new Promise(resolve => server.close(resolve));
	server.closeIdleConnections();
	const force = setTimeout(() => server.closeAllConnections(), CLOSE_GRACE_MS);
	await closed;
	clearTimeout(force);
};

/**
 * Cuts off whoever sends a request before he has the answer to the last one, as no client of ours does. Node would carry out all that it has
 * read in one go, and thousands of them would hold up everything else.
 */
const oneByOne = (handler: RequestListener): RequestListener => {
	const answered = new WeakMap<Socket, boolean>();
	return (request, response) => {
		const {socket} = request;
		if (answered.get(socket) === false) {
			socket.destroy();
			return;
		}
		answered.set(socket, false);
		response.once('close', () => answered.set(socket, !socket.destroyed));
		handler(request, response);
	};
};

const makeServer = (handler: ReturnType<typeof requestHandler>): Server => {
	const server = createServer(LIMITS, oneByOne(handler));
	server.maxHeadersCount = MAX_HEADERS;
	server.maxRequestsPerSocket = MAX_REQUESTS_PER_SOCKET;
	server.on('clientError', (error, socket) => {
		debug('client: %s', error.message);
		if (socket.writable)
			socket.end('HTTP/1.1 400 Bad Request\r\nconnection: close\r\ncontent-length: 0\r\n\r\n');
		else socket.destroy();
		// A client that neither reads nor closes must not keep the descriptor.
		setTimeout(() => socket.destroy(), 1000).unref();
	});
	// Errors of single accepts (EMFILE, ECONNABORTED) must not end the daemon.
	server.on('error', error => debug('server: %s', error.message));
	return server;
};

/** Members of the cluster and all other clients have separate limits. */
const limitConnections = (server: Server, members: HttpServerOptions['members']): void => {
	const ofMembers = new ConnectionSlots();
	const ofOthers = new ConnectionSlots();
	server.on('connection', socket => {
		// A socket that listens on IPv6 shows IPv4 addresses as ::ffff:10.0.0.1.
		const address = socket.remoteAddress?.replace(/^::ffff:/, '') ?? '';
		(members().has(address) ? ofMembers : ofOthers).take(socket);
	});
	for (const places of [ofMembers, ofOthers])
		server.on('request', (request, response) => places.answer(request, response));
};

/**
 * Starts to listen on TCP and on the Unix socket; both or neither.
 * @throws HekafsError HEKAFS_PORT_IN_USE, HEKAFS_ALREADY_RUNNING, HEKAFS_NOT_ROOT, HEKAFS_USAGE
 */
export const startHttpServer = async (options: HttpServerOptions): Promise<HttpServer> => {
	const closing = new AbortController();
	const shared = {
		routes: routeTable(options),
		verifier: new SignatureVerifier(options.now === undefined ? {} : {now: options.now}),
		self: options.self,
		secret: options.secret,
		watchers: new Watchers(),
		closing: closing.signal,
	};
	const tcp = makeServer(requestHandler('tcp', shared));
	limitConnections(tcp, options.members);
	tcp.timeout = IDLE_TIMEOUT_MS;
	const socket = makeServer(requestHandler('socket', shared));
	const port = options.tcp === null ? undefined : await listenOnTcp(tcp, options.tcp.host, options.tcp.port);
	let removeSocket: () => Promise<void>;
	try {
		removeSocket = await listenOnUnixSocket(socket, options.socketPath);
	} catch (error) {
		await closeServer(tcp);
		throw error;
	}
	debug('listening on port %s and %s', port, options.socketPath);
	return {
		port,
		socketPath: options.socketPath,
		async [Symbol.asyncDispose]() {
			await removeSocket();
			closing.abort(new Error('hekafsd is stopping'));
			await Promise.all([closeServer(tcp), closeServer(socket)]);
		},
	};
};
