/** The client side of mutual TLS between nodes. The caller decides by the server's fingerprint whether to send anything. */
import {connect, type TLSSocket} from 'node:tls';
import {
	sendHttpRequest,
	type HttpResponse,
	type HttpRequestOptions,
} from '../../system/util/http-exchange.ts';
import {lookupName} from '../../system/util/resolve-name.ts';
import {type Fingerprint, computeFingerprint} from '../keyring.ts';
import {type NodeUuid} from '../ids.ts';
import {type NodeKey} from './node-key.ts';
import {hasErrorCode} from '../../system/posix/errno.ts';

/**
 * A server that loses power closes no connection, and some requests may take minutes. After this idle time, Node.js has
 * the kernel send ten TCP keepalive probes, one per second.
 */
const KEEPALIVE_IDLE_MS = 10_000;

export interface Endpoint {
	/** Host name or IP address. */
	readonly address: string;
	readonly port: number;
}

/** A completed handshake. Disposal closes the connection, or returns it to its pool. */
export interface TlsConnection extends Disposable {
	/** The key that the server proved to hold. It has not been compared with the keyring. */
	readonly fingerprint: Fingerprint;
	/** The server's IP address. */
	readonly ip: string;
	/**
	 * Sends one POST request with a JSON body. Can be called only once.
	 * @param maxBytes Limit for the response body.
	 * @param download See `HttpRequestOptions`.
	 * @throws As `sendHttpRequest`.
	 */
	post(
		path: string,
		body: unknown,
		maxBytes: number,
		download?: Pick<HttpRequestOptions, 'openSink'>,
	): Promise<HttpResponse>;
}

/** Returns the peer's certificate as base64 DER; undefined if it presented none. */
export const getPeerCertificate = (socket: TLSSocket): string | undefined =>
	(socket.getPeerCertificate() as {raw?: Buffer} | null)?.raw?.toString('base64');

/** Whether an error of `connectTls` means that the server answered in clear text. */
export const isNotTls = (error: unknown): boolean =>
	error instanceof Error &&
	'code' in error &&
	/^ERR_SSL_(WRONG_VERSION_NUMBER|PACKET_LENGTH)/.test(String(error.code));

interface ConnectOptions {
	/** Called with the server's IP address when the TCP connection is established, before the handshake. */
	readonly onConnect?: (ip: string) => void;
	/** Receives the socket and the server's key on disposal, if a response has ended and the server accepts another request. */
	readonly keep?: (socket: TLSSocket, fingerprint: Fingerprint) => void;
}

/**
 * Prepares a socket whose handshake has completed for one request.
 * @param fingerprint The server's key.
 * @param signal Aborts the request.
 */
export const wrapTlsSocket = (
	socket: TLSSocket,
	fingerprint: Fingerprint,
	{address, port}: Endpoint,
	signal: AbortSignal,
	keep: ConnectOptions['keep'],
): TlsConnection => {
	let isFree = false;
	// node:http emits this when it has detached a persistent connection from its request.
	socket.once('free', () => (isFree = true));
	const headers = {connection: keep === undefined ? 'close' : 'keep-alive'};
	return {
		fingerprint,
		ip: socket.remoteAddress ?? address,
		post: async (path, body, maxBytes, download) =>
			sendHttpRequest({
				target: {host: address, port, path, method: 'POST', headers, createConnection: () => socket},
				body: Buffer.from(JSON.stringify(body)),
				maxBytes,
				...download,
				signal,
			}),
		[Symbol.dispose]() {
			if (keep !== undefined && isFree && socket.writable) keep(socket, fingerprint);
			// With a close_notify alert first: GlusterFS logs an error for every connection that ends without one.
			else socket.destroySoon();
		},
	};
};

/** A name with several addresses fails with an AggregateError that has no message. A refusal says most: the host is up. */
const selectConnectError = (error: Error): Error => {
	const errors = error instanceof AggregateError ? (error.errors as readonly Error[]) : [];
	return errors.findLast(each => hasErrorCode(each, 'ECONNREFUSED')) ?? errors.at(-1) ?? error;
};

/**
 * Connects and presents this node's certificate.
 * @param signal Aborts the handshake and the request on the connection.
 * @throws The socket's or OpenSSL's error; the signal's reason.
 */
export const connectTls = async (
	endpoint: Endpoint,
	{secureContext}: NodeKey,
	signal: AbortSignal,
	{onConnect = () => undefined, keep}: ConnectOptions = {},
): Promise<TlsConnection> => {
	signal.throwIfAborted();
	const socket = connect({
		host: endpoint.address,
		port: endpoint.port,
		lookup: lookupName,
		secureContext,
		rejectUnauthorized: false,
	});
	socket.setNoDelay().setKeepAlive(true, KEEPALIVE_IDLE_MS);
	socket.once('connect', () => onConnect(socket.remoteAddress ?? endpoint.address));
	const abort = (): void => void socket.destroy(signal.reason as Error);
	const unlink = (): void => signal.removeEventListener('abort', abort);
	signal.addEventListener('abort', abort, {once: true});
	socket.once('close', unlink).once('free', unlink);
	await new Promise((resolve, reject) =>
		socket.once('secureConnect', resolve).on('error', (error: Error) => reject(selectConnectError(error))),
	);
	return wrapTlsSocket(socket, computeFingerprint(getPeerCertificate(socket) ?? ''), endpoint, signal, keep);
};

/**
 * `PeerClient` for one endpoint, for the folders that cannot import it. The compiler checks the type arguments against
 * PEER_ENDPOINTS where the client is passed in.
 */
export interface PeerSender<Path, Request, Reply = object> {
	readonly send: (peer: NodeUuid, path: Path, request: Request, timeoutMs: number) => Promise<Reply>;
}
