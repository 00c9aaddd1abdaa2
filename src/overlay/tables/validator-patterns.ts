/** The patterns of paths that are validated, in shared memory: the main thread writes them, all threads read them. */
import {matcherOf} from '../../util/globs.ts';

const SEQUENCE = 0;
const LENGTH = 1;
const HEADER_BYTES = 8;
/** Far more than all patterns of all plugins may have. */
const TEXT_MAX_BYTES = 1 << 20;

export const createRulesBuffer = (): SharedArrayBuffer =>
	new SharedArrayBuffer(HEADER_BYTES + TEXT_MAX_BYTES);

export class CommitRules {
	readonly #words: Int32Array;
	readonly #text: Uint8Array;
	/** Sequence number of the compiled patterns; always even. */
	#seen = 0;
	#matches: (path: string) => boolean = () => false;

	constructor(buffer: SharedArrayBuffer) {
		this.#words = new Int32Array(buffer, 0, 2);
		this.#text = new Uint8Array(buffer, HEADER_BYTES);
	}

	/** Whether any files are validated. */
	get any(): boolean {
		return Atomics.load(this.#words, LENGTH) > 0;
	}

	/** The patterns that were published last. */
	get patterns(): readonly string[] {
		const text = Buffer.from(this.#text.subarray(0, Atomics.load(this.#words, LENGTH))).toString();
		return text === '' ? [] : text.split('\n');
	}

	/** Main thread. @param patterns as src/util/globs.ts takes them; none: no file is validated */
	publish(patterns: readonly string[]): void {
		const text = Buffer.from(patterns.join('\n'));
		if (text.length > TEXT_MAX_BYTES) throw new RangeError(`patterns of ${text.length} bytes`);
		// Odd during the write: a reader that sees it reads again.
		Atomics.add(this.#words, SEQUENCE, 1);
		this.#text.set(text);
		Atomics.store(this.#words, LENGTH, text.length);
		Atomics.add(this.#words, SEQUENCE, 1);
	}

	/** @param path from the root; null matches nothing */
	match(path: Buffer | null): boolean {
		if (path === null || !this.any) return false;
		this.#renew();
		return this.#matches(path.toString());
	}

	#renew(): void {
		for (;;) {
			const sequence = Atomics.load(this.#words, SEQUENCE);
			if (sequence === this.#seen) return;
			const {patterns} = this;
			if ((sequence & 1) === 1 || Atomics.load(this.#words, SEQUENCE) !== sequence) continue;
			this.#matches = matcherOf(patterns);
			this.#seen = sequence;
		}
	}
}
