/** Limits the rate at which the holders of one grant can cause work on a member. */
import {type Clock, sleep} from '../system/util/wait.ts';
import {DisclosedError} from '../system/errors.ts';

/** A request that would wait longer is refused. */
const MAX_DELAY_MS = 5000;

class TokenBucket {
	readonly #clock: Clock;
	readonly #msPerToken: number;
	readonly #burstMs: number;
	/** When the bucket will be full again. */
	#fullAtMs = -Infinity;

	constructor(clock: Clock, perSecond: number, burst: number) {
		this.#clock = clock;
		this.#msPerToken = 1000 / perSecond;
		this.#burstMs = burst * this.#msPerToken;
	}

	/** Waits for tokens. @throws DisclosedError HEKAFS_BUSY if that would take more than `maxDelayMs`. */
	async take(tokens: number, signal: AbortSignal, maxDelayMs: number): Promise<void> {
		const nowMs = this.#clock.now();
		const fullAtMs = Math.max(this.#fullAtMs, nowMs) + tokens * this.#msPerToken;
		const delayMs = fullAtMs - this.#burstMs - nowMs;
		if (delayMs > maxDelayMs) {
			// A client that repeats a refused request at once must not keep the member busy.
			await sleep(this.#clock, maxDelayMs, signal);
			throw new DisclosedError('HEKAFS_BUSY', 'the grant has exceeded its rate of requests', {
				remedy: 'Nothing was changed. Try again in a few seconds.',
			});
		}
		this.#fullAtMs = fullAtMs;
		if (delayMs > 0) await sleep(this.#clock, delayMs, signal);
	}
}

/** The bursts let 1,000 followers of one grant connect, copy 1 MiB and report a few times without a delay. */
export class Allowance {
	readonly #requests: TokenBucket;
	readonly #bytes: TokenBucket;

	constructor(clock: Clock) {
		this.#requests = new TokenBucket(clock, 200, 12_000);
		this.#bytes = new TokenBucket(clock, 32 * 2 ** 20, 2 ** 30);
	}

	/**
	 * Waits until a request may begin.
	 * @param cost See `GrantEndpoint`.
	 * @throws DisclosedError HEKAFS_BUSY; the signal's reason.
	 */
	async admit(cost: number, signal: AbortSignal): Promise<void> {
		await this.#requests.take(cost, signal, MAX_DELAY_MS);
	}

	/** Waits until this many bytes may be transferred. @throws The signal's reason. */
	async transfer(bytes: number, signal: AbortSignal): Promise<void> {
		await this.#bytes.take(bytes, signal, Infinity);
	}
}
