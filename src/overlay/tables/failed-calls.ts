/**
 * The last request that the overlay has failed for a cause of its own. It is recorded before the reply is sent, so a
 * client that gets the error finds `healthy` absent (invariant P21).
 */
import {OPCODE} from '../../fuse/wire/abi.ts';
import {type GateReader} from '../../membership/gate.ts';
import {type CallFailure, isCallFailure} from '../../membership/reasons.ts';
import {Errno, errnoName} from '../../system/posix/errno.ts';
import {monotonicMs} from '../../system/util/steady-clock.ts';
import {scalePolicyDelay} from '../../system/util/timing-profile.ts';

/** Longer than a request's default deadline, so that `healthy` stays absent between two timeouts of a client. */
const REPORT_MS = scalePolicyDelay(12_000);

const ERRNO = 0;
/** By `monotonicMs`. */
const REPORT_UNTIL = 1;

/** Allocates the shared memory for `FailedCalls`. */
export const createFailureBuffer = (): SharedArrayBuffer =>
	new SharedArrayBuffer(2 * Float64Array.BYTES_PER_ELEMENT);

/** Usable from any thread. 64-bit machines store a double atomically. */
export class FailedCalls {
	readonly #shared: Float64Array;
	readonly #gate: Pick<GateReader, 'state'>;

	constructor(buffer: SharedArrayBuffer, gate: Pick<GateReader, 'state'>) {
		this.#shared = new Float64Array(buffer);
		this.#gate = gate;
	}

	/** Call with each error reply. Failures at a refusing gate are ignored, because the gate's reasons explain them. */
	record(opcode: number, errno: number, uid = 0): void {
		// A user can reach these limits at will, and must not be able to keep the node from being healthy.
		if (uid !== 0 && (errno === Errno.ENFILE || errno === Errno.ENOLCK)) return;
		// The admin has asked for this timeout with `--lock-deadline`.
		if (opcode === OPCODE.SETLKW && errno === Errno.ETIMEDOUT) return;
		if (!isCallFailure(errnoName(errno)) || this.#gate.state === 'refusing') return;
		this.#shared[ERRNO] = errno;
		this.#shared[REPORT_UNTIL] = monotonicMs() + REPORT_MS;
	}

	/** The last failure; undefined if there was none within REPORT_MS. */
	get recent(): CallFailure | undefined {
		if (monotonicMs() >= this.#shared[REPORT_UNTIL]!) return undefined;
		const name = errnoName(this.#shared[ERRNO]!);
		return isCallFailure(name) ? name : undefined;
	}
}
