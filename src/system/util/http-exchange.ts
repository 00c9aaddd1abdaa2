/** Sends one HTTP request and reads the whole response, with limits on size and time. */
import {
	request as httpRequest,
	type IncomingHttpHeaders,
	type IncomingMessage,
	type RequestOptions,
} from 'node:http';
import {type Writable} from 'node:stream';
import {pipeline} from 'node:stream/promises';

/** Opens the stream to which a body is written. It may also listen to `response`, to observe the progress. */
export type SinkOpener = (response: IncomingMessage) => Writable;

export interface HttpRequestOptions {
	readonly target: Omit<RequestOptions, 'headers'> & {readonly headers?: Readonly<Record<string, string>>};
	readonly body?: Uint8Array;
	readonly maxBytes: number;
	readonly signal: AbortSignal;
	/** Streams the body of a 200 response instead of buffering it. An exception aborts the request. */
	readonly onData?: (chunk: Buffer) => void;
	/** Opens a stream that receives the body of a 200 response, with backpressure and without a size limit. */
	readonly openSink?: SinkOpener;
}

export interface HttpResponse {
	readonly status: number;
	readonly headers: IncomingHttpHeaders;
	readonly body: Buffer;
}

/** The response exceeded `maxBytes`. */
export class TooLargeError extends Error {
	override readonly name = 'TooLargeError';
}

/**
 * Sends a request, with `body` as JSON if present, and resolves with the response whatever its status.
 * @throws The socket's error, TooLargeError, or an AbortError when the signal aborts.
 */
export const sendHttpRequest = async (options: HttpRequestOptions): Promise<HttpResponse> =>
	await new Promise((resolve, reject) => {
		const {body, maxBytes, onData} = options;
		const request = httpRequest({
			...options.target,
			// Node ignores `createConnection` if there is an agent.
			...(options.target.createConnection === undefined && {agent: false}),
			signal: options.signal,
			headers: {
				...options.target.headers,
				...(body === undefined ? {} : {'content-length': body.length, 'content-type': 'application/json'}),
			},
		});
		request.on('error', reject);
		request.on('response', response => {
			const status = response.statusCode ?? 0;
			if (options.openSink !== undefined && status === 200) {
				const written = {status, headers: response.headers, body: Buffer.alloc(0)};
				pipeline(response, options.openSink(response)).then(() => resolve(written), reject);
				return;
			}
			const chunks: Buffer[] = [];
			let length = 0;
			response.on('data', (chunk: Buffer) => {
				if (onData !== undefined && status === 200) {
					try {
						onData(chunk);
					} catch (error) {
						// Throwing from an event handler would end the process without cleanup.
						reject(error instanceof Error ? error : new Error(String(error)));
						request.destroy();
					}
					return;
				}
				length += chunk.length;
				if (length > maxBytes)
					request.destroy(new TooLargeError(`the response has more than ${maxBytes} bytes`));
				else chunks.push(chunk);
			});
			response.on('error', reject);
			response.on('aborted', () => reject(new Error('the connection was closed during the response')));
			response.on('end', () => resolve({status, headers: response.headers, body: Buffer.concat(chunks)}));
		});
		request.end(body);
	});
