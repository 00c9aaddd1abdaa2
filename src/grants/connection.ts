/** A holder's connection to one gateway: HTTP/2 in mutual TLS. */
import {addAbortListener} from 'node:events';
import {
	type ClientHttp2Session,
	connect as connectHttp2,
	constants,
	type IncomingHttpHeaders,
} from 'node:http2';
import {Readable} from 'node:stream';
import {type SecureContext, type TLSSocket} from 'node:tls';
import {HekafsError} from '../system/errors.ts';
import {times} from '../system/times.ts';
import {startConnectTimer, startInterval, unrefClock} from '../system/util/wait.ts';
import {dial, type GatewayAddress} from './dial.ts';
import {
	afterParsing,
	decodeFailure,
	GATEWAY_NAME,
	hashCertificate,
	MACHINE_HEADER,
	MAX_STREAMS,
	readChunks,
	RESULT_OK,
	RESULT_TRAILER,
} from './protocol.ts';
import {ReceiveWindow} from './receive-window.ts';

const PING_GRACE_MS = 500;
/** Bounds what a hostile or broken server can make the holder buffer. */
const MAX_REPLY_BYTES = 256 * 2 ** 20;
const NEWLINE = 10;

/** Who the holder is. */
export interface HolderIdentity {
	readonly secureContext: SecureContext;
	readonly machine: string;
}

const parseReply = (chunks: readonly Buffer[]): unknown => JSON.parse(Buffer.concat(chunks).toString());

const tooLargeError = (): HekafsError =>
	new HekafsError('HEKAFS_PEER_INVALID', 'the member has sent a response that is too large');

/** The methods throw the member's HekafsError, the signal's reason, or HEKAFS_PEER_UNREACHABLE if the connection is lost. */
export class GatewayConnection {
	/** The key that the server has proved to hold. The caller decides whether to trust it. */
	readonly fingerprint: string;
	readonly host: string;
	readonly #socket: TLSSocket;
	readonly #session: ClientHttp2Session;
	readonly #window: ReceiveWindow;
	readonly #machine: string;
	#failure: Error | undefined;

	/**
	 * Completes the handshake, and sends nothing.
	 * @param signal Closes the connection, also after this call.
	 * @param onResolved See `dial`.
	 * @throws As `dial`.
	 */
	static async open(
		{host, port}: GatewayAddress,
		{secureContext, machine}: HolderIdentity,
		signal: AbortSignal,
		onResolved = (): void => undefined,
	): Promise<GatewayConnection> {
		const options = {servername: GATEWAY_NAME, ALPNProtocols: ['h2'], rejectUnauthorized: false};
		const socket = await dial({host, port, secureContext, ...options}, signal, onResolved);
		addAbortListener(signal, () => afterParsing(() => socket.destroy(signal.reason as Error)));
		if (socket.alpnProtocol === 'h2') return new GatewayConnection(socket, host, machine);
		socket.destroy();
		throw new Error('it does not serve grants');
	}

	private constructor(socket: TLSSocket, host: string, machine: string) {
		this.fingerprint = hashCertificate(socket.getPeerCertificate().raw);
		this.host = host;
		this.#socket = socket;
		this.#machine = machine;
		this.#session = connectHttp2(`https://${GATEWAY_NAME}`, {
			createConnection: () => socket,
			peerMaxConcurrentStreams: MAX_STREAMS,
			settings: {enablePush: false},
		});
		this.#window = new ReceiveWindow(this.#session);
		this.#session.on('error', (error: Error) => this.close(this.#lostError(error)));
		let bytesAtPing = -1;
		const pings = startInterval(unrefClock, times.grantPingMs, () => {
			const {bytesRead} = socket;
			// During a download the reply to a ping may be late, so any byte counts. This process may have been blocked too.
			if (bytesRead === bytesAtPing)
				startConnectTimer(PING_GRACE_MS, () => {
					if (socket.bytesRead === bytesRead) this.close(this.#lostError('no response'));
				});
			else if (!this.#session.destroyed) this.#session.ping(() => undefined);
			bytesAtPing = bytesRead;
		});
		socket.once('close', () => pings.stop());
	}

	/** Closes the connection. Its requests fail with the first `reason` that was given. */
	close(reason: Error = this.#lostError()): void {
		this.#failure ??= reason;
		afterParsing(() => {
			this.#session.destroy();
			this.#socket.destroy();
		});
	}

	/** Sends a request, as JSON unless `body` is a stream, and yields the response as it arrives. */
	async *stream(path: string, body: object, signal?: AbortSignal): AsyncGenerator<Buffer> {
		let result: unknown;
		let cause: unknown;
		try {
			signal?.throwIfAborted();
			if (this.#failure !== undefined) throw this.#failure;
			const headers = {':method': 'POST', ':path': path, [MACHINE_HEADER]: this.#machine};
			const request = this.#session.request(headers);
			request.on('trailers', (trailers: IncomingHttpHeaders) => (result = trailers[RESULT_TRAILER]));
			if (Symbol.asyncIterator in body)
				Readable.from(body as AsyncIterable<unknown>, {objectMode: false})
					.on('error', error => afterParsing(() => request.destroy(error)))
					.pipe(request);
			else request.end(JSON.stringify(body));
			try {
				for await (const chunk of readChunks(request, signal)) {
					this.#window.recordRead(chunk.length);
					yield chunk;
				}
			} finally {
				// The member may have refused the request before it has read the body.
				afterParsing(() => {
					request.close(constants.NGHTTP2_CANCEL);
					request.destroy();
				});
			}
		} catch (error) {
			cause = error;
		}
		if (result === RESULT_OK && cause === undefined) return;
		signal?.throwIfAborted();
		if (typeof result === 'string' && result !== RESULT_OK) throw decodeFailure(result);
		throw this.#failure ?? this.#lostError(cause);
	}

	/** Like `stream`, for a response that has one JSON value per line. */
	async *lines<T>(path: string, body: object, signal?: AbortSignal): AsyncGenerator<T> {
		let [pending, length]: [Buffer[], number] = [[], 0];
		for await (let chunk of this.stream(path, body, signal)) {
			for (let end = chunk.indexOf(NEWLINE); end >= 0; end = chunk.indexOf(NEWLINE)) {
				if (length + end > 0) yield parseReply([...pending, chunk.subarray(0, end)]) as T;
				[pending, length, chunk] = [[], 0, chunk.subarray(end + 1)];
			}
			pending.push(chunk);
			if ((length += chunk.length) > MAX_REPLY_BYTES) throw tooLargeError();
		}
		if (length > 0) yield parseReply(pending) as T;
	}

	/** Sends a request whose response is one JSON value. */
	async call<T>(path: string, body: object, signal?: AbortSignal, maxBytes = MAX_REPLY_BYTES): Promise<T> {
		const chunks: Buffer[] = [];
		let length = 0;
		for await (const chunk of this.stream(path, body, signal)) {
			if ((length += chunk.length) > maxBytes) throw tooLargeError();
			chunks.push(chunk);
		}
		return parseReply(chunks) as T;
	}

	#lostError(cause?: unknown): HekafsError {
		return new HekafsError('HEKAFS_PEER_UNREACHABLE', `lost the connection to ${this.host}`, {cause});
	}
}
