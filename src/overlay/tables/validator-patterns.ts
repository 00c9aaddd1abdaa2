/** The validators' path patterns in shared memory. The main thread writes them and all threads read them. */
import {compileGlobs} from '../../system/util/globs.ts';
import {fenceMemory} from '../../system/util/memory-fence.ts';

const SEQUENCE = 0;
const LENGTH = 1;
const HEADER_BYTES = 8;
/** Far above the combined limit for all plugins. */
const TEXT_MAX_BYTES = 1 << 20;

/** Allocates the shared memory for `ValidatorPatterns`. */
export const createPatternBuffer = (): SharedArrayBuffer =>
	new SharedArrayBuffer(HEADER_BYTES + TEXT_MAX_BYTES);

/** One thread's view of the patterns, protected by a seqlock and compiled on first use. */
export class ValidatorPatterns {
	readonly #words: Int32Array;
	readonly #text: Uint8Array;
	/** Sequence number of the compiled patterns; always even. */
	#compiledSequence = 0;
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

	/**
	 * Replaces the patterns. Main thread only.
	 * @param patterns Globs as in src/system/util/globs.ts. An empty list disables validation.
	 * @throws RangeError if they exceed TEXT_MAX_BYTES.
	 */
	publish(patterns: readonly string[]): void {
		const text = Buffer.from(patterns.join('\n'));
		if (text.length > TEXT_MAX_BYTES)
			throw new RangeError(`validator patterns are too large: ${text.length} bytes`);
		// Odd during the write: a reader that sees it reads again.
		Atomics.add(this.#words, SEQUENCE, 1);
		fenceMemory();
		this.#text.set(text);
		Atomics.store(this.#words, LENGTH, text.length);
		Atomics.add(this.#words, SEQUENCE, 1);
	}

	/** Whether a path relative to the root is validated. Null matches nothing. */
	match(path: Buffer | null): boolean {
		if (path === null || !this.any) return false;
		this.#recompileIfChanged();
		return this.#matches(path.toString());
	}

	#recompileIfChanged(): void {
		for (;;) {
			const sequence = Atomics.load(this.#words, SEQUENCE);
			if (sequence === this.#compiledSequence) return;
			const {patterns} = this;
			fenceMemory();
			if ((sequence & 1) === 1 || Atomics.load(this.#words, SEQUENCE) !== sequence) continue;
			this.#matches = compileGlobs(patterns);
			this.#compiledSequence = sequence;
		}
	}
}
