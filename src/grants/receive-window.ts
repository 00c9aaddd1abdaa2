/**
 * Sizes the HTTP/2 flow-control windows of a connection by the rate at which its data is consumed.
 *
 * A stream carries at most one window per round trip, so a distant peer needs a large window. On a slow link, the same
 * window would fill the buffers on the way: pings would wait behind the data, and the sender could not tell progress from
 * a stall. So a window holds the data of `times.grantQueueMs`, and all timeouts on both sides are longer than that.
 */
import {type Http2Session} from 'node:http2';
import {times} from '../system/times.ts';
import {realClock} from '../system/util/wait.ts';

/** The default (RFC 9113, section 6.9.2). */
const MIN_WINDOW_BYTES = 65_535;
/** The most that the receiver buffers for a stream. A link that suddenly slows to 2 Mbit/s still causes no timeout. */
export const MAX_WINDOW_BYTES = 2 * 2 ** 20;
/** A short burst says little about the link. */
const MAX_GROWTH = 4;

export class ReceiveWindow {
	readonly #session: Http2Session;
	#size = MIN_WINDOW_BYTES;
	#sample = {startMs: realClock.now(), bytes: 0};

	constructor(session: Http2Session) {
		this.#session = session;
	}

	/** Call with the size of each chunk that was read from a stream of the session. */
	recordRead(bytes: number): void {
		const [session, nowMs] = [this.#session, realClock.now()];
		const elapsedMs = nowMs - this.#sample.startMs;
		this.#sample.bytes += bytes;
		const isComplete = this.#sample.bytes >= this.#size / 2 || elapsedMs >= times.grantQueueMs;
		if (!isComplete || session.destroyed || session.pendingSettingsAck) return;
		const wanted = Math.round((this.#sample.bytes * times.grantQueueMs) / elapsedMs);
		const size = Math.max(MIN_WINDOW_BYTES, Math.min(wanted, MAX_GROWTH * this.#size, MAX_WINDOW_BYTES));
		this.#sample = {startMs: nowMs, bytes: 0};
		if (size === this.#size) return;
		this.#size = size;
		// The streams' windows set the limit, because only they can take back what the sender has not used yet.
		session.setLocalWindowSize(MAX_WINDOW_BYTES);
		session.settings({initialWindowSize: size});
	}
}
