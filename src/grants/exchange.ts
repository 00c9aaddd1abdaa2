/** One request to the gateway: reads its body, writes its response, and decides what an error may reveal. */
import {once} from 'node:events';
import {constants, type ServerHttp2Stream} from 'node:http2';
import type * as z from 'zod';
import {decodeJson} from '../membership/decode.ts';
import {getErrorCode, HekafsError, type HekafsErrorCode, DisclosedError} from '../system/errors.ts';
import {formatSize} from '../system/util/format.ts';
import {realClock, Timer} from '../system/util/wait.ts';
import {afterParsing, encodeFailure, readChunks, RESULT_OK, RESULT_TRAILER} from './protocol.ts';

const DEFAULT_BODY_BYTES = 16 * 1024;
/** A request whose body makes no progress for this long is abandoned. */
const BODY_STALL_MS = 30_000;

/** An error that says whether the key is valid. No handler creates one. */
export class KeyError extends DisclosedError {}

/** These would describe the member's own key or mount, whereas a holder takes them for its own, and may erase its files. */
const OUTAGES = new Set<HekafsErrorCode | undefined>([
	'HEKAFS_KEY_REVOKED',
	'HEKAFS_UNAUTHENTICATED',
	'HEKAFS_NOT_JOINED',
	'HEKAFS_NOT_RUNNING',
	'HEKAFS_MOUNT_LOST',
]);

/** Returns the form of an error that the holder may see. */
export const discloseError = (error: unknown): HekafsError => {
	const code = getErrorCode(error);
	if (error instanceof KeyError || (error instanceof DisclosedError && !OUTAGES.has(code))) return error;
	if (OUTAGES.has(code)) return new HekafsError('HEKAFS_PEER_UNREACHABLE', 'the member is not available');
	return new HekafsError(code ?? 'HEKAFS_INTERNAL', 'the request has failed on the member', {
		remedy: "The log of the member's hekafsd has the cause.",
	});
};

export class GatewayExchange {
	readonly #stream: ServerHttp2Stream;
	readonly #ended = new AbortController();
	/** Aborted when the response has ended, or the client has cancelled it. */
	readonly signal = this.#ended.signal;

	constructor(stream: ServerHttp2Stream) {
		this.#stream = stream;
		// A stream that is reset also closes.
		stream.on('error', () => undefined);
		stream.once('close', () => this.#ended.abort(new Error('the client disconnected')));
		if (!stream.closed && !stream.destroyed) stream.respond({':status': 200}, {waitForTrailers: true});
	}

	/** Reads a JSON body. @throws DisclosedError HEKAFS_USAGE; as `readBody`. */
	async readRequest<T>(schema: z.ZodType<T>, maxBytes = DEFAULT_BODY_BYTES): Promise<T> {
		const chunks: Buffer[] = [];
		let length = 0;
		const stall = new Timer(realClock, BODY_STALL_MS, () =>
			this.end(new DisclosedError('HEKAFS_TIMEOUT', 'the request is incomplete')),
		);
		try {
			for await (const chunk of this.readBody()) {
				if ((length += chunk.length) > maxBytes)
					throw new DisclosedError('HEKAFS_USAGE', `the request exceeds ${formatSize(maxBytes)}`);
				chunks.push(chunk);
				stall.restart();
			}
		} finally {
			stall.stop();
		}
		const decoded = decodeJson(Buffer.concat(chunks), schema, maxBytes);
		if (decoded.ok) return decoded.value;
		throw new DisclosedError('HEKAFS_USAGE', `invalid request: ${decoded.problem}`, {
			remedy: 'Use the same version of HekaFS as the cluster.',
		});
	}

	/** Yields the body as it arrives, with backpressure. Throws when the response ends first. */
	async *readBody(pace?: (bytes: number) => Promise<void>): AsyncGenerator<Buffer> {
		for await (const chunk of readChunks(this.#stream, this.signal)) {
			await pace?.(chunk.length);
			yield chunk;
		}
	}

	/** Sends a part of the response, and waits while the client is behind. @throws If the response has ended. */
	async write(chunk: Uint8Array | string): Promise<void> {
		this.signal.throwIfAborted();
		if (!this.#stream.write(chunk)) await once(this.#stream, 'drain', {signal: this.signal});
	}

	/** Ends the response, without waiting for its handler. Only the first call counts. */
	end(error?: HekafsError): void {
		if (this.signal.aborted) return;
		this.#ended.abort(error ?? new Error('the response is complete'));
		const stream = this.#stream;
		stream.once('wantTrailers', () => {
			stream.sendTrailers({[RESULT_TRAILER]: error === undefined ? RESULT_OK : encodeFailure(error)});
			// Stops a client that is still sending (RFC 9113, section 8.1). Node.js submits the trailers in an immediate.
			if (!stream.readableEnded)
				setImmediate(() => afterParsing(() => stream.close(constants.NGHTTP2_NO_ERROR)));
		});
		stream.end();
	}
}
