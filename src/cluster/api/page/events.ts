/** Server-sent events for the status page. Each client receives only the sections that have changed. */
import {type ServerResponse} from 'node:http';
import createDebug from 'debug';
import {HttpError} from '../responses.ts';
import {realClock, startInterval} from '../../../system/util/wait.ts';

const debug = createDebug('hekafs:http');

/** Maximum number of concurrent clients; further ones get a 503. */
export const MAX_EVENT_CLIENTS = 32;
/** How often the sections are compared. */
const POLL_MS = 500;
/** Heartbeats let both sides detect a lost connection. */
const HEARTBEAT_MS = 10_000;
/** A client with more unread data than this is disconnected. */
const MAX_UNSENT_BYTES = 256 * 1024;

export interface EventStreamOptions {
	/** Returns the current HTML of each section, by element ID. */
	readonly sections: () => Readonly<Record<string, string>>;
	/** Aborted when the client disconnects or the server closes. */
	readonly signal: AbortSignal;
	readonly pollMs?: number;
	readonly heartbeatMs?: number;
}

/** The event streams of one server. */
export class EventStreams {
	#count = 0;

	get count(): number {
		return this.#count;
	}

	/**
	 * Streams events until the client disconnects or reads too slowly, or the server closes.
	 * @throws HttpError 503 if there are already MAX_EVENT_CLIENTS clients.
	 */
	serve(response: ServerResponse, options: EventStreamOptions): void {
		const {sections, signal, pollMs = POLL_MS, heartbeatMs = HEARTBEAT_MS} = options;
		if (this.#count >= MAX_EVENT_CLIENTS)
			throw new HttpError(
				503,
				`too many status page clients (limit ${MAX_EVENT_CLIENTS})`,
				'Close another status page, or reload this one manually.',
				{
					'retry-after': '10',
				},
			);
		const first = sections();
		this.#count++;
		response.writeHead(200, {
			'content-type': 'text/event-stream; charset=utf-8',
			'cache-control': 'no-store',
			'x-content-type-options': 'nosniff',
		});
		response.write('retry: 2000\n\n');
		const stream = new EventStream(response);
		stream.sendChanges(first);
		const pollTimer = startInterval(realClock, pollMs, () => {
			try {
				stream.sendChanges(sections());
			} catch (error) {
				debug('sections: %O', error);
				response.destroy();
			}
		});
		const heartbeatTimer = startInterval(realClock, heartbeatMs, () => stream.write(':\n\n'));
		const end = (): void => {
			pollTimer.stop();
			heartbeatTimer.stop();
			response.end();
		};
		signal.addEventListener('abort', end, {once: true});
		response.once('close', () => {
			this.#count--;
			end();
		});
		if (signal.aborted) end();
	}
}

class EventStream {
	readonly #response: ServerResponse;
	#sent: Readonly<Record<string, string>> = {};

	constructor(response: ServerResponse) {
		this.#response = response;
	}

	sendChanges(sections: Readonly<Record<string, string>>): void {
		const changed = Object.entries(sections).filter(([id, text]) => this.#sent[id] !== text);
		if (changed.length === 0) return;
		this.#sent = sections;
		const data = {time: new Date().toISOString(), sections: Object.fromEntries(changed)};
		this.write(`event: sections\ndata: ${JSON.stringify(data)}\n\n`);
	}

	write(text: string): void {
		if (this.#response.writableLength > MAX_UNSENT_BYTES) this.#response.destroy();
		else if (!this.#response.destroyed && !this.#response.writableEnded) this.#response.write(text);
	}
}
