/** Maps FUSE opcodes to deadlines by request class: reads, writes and lock waits. */
import {OPCODE, type OpcodeName} from '../fuse/wire/abi.ts';
import {alwaysMutates} from './mutating.ts';

/** Deadline for each request class, in ms. 0 disables the deadline. */
export interface Deadlines {
	/** Read-only requests: lookups, attributes, reads, listings, opens and non-blocking locks. */
	readonly readsMs?: number | undefined;
	/** Mutations, and the requests that sync them: FSYNC, FSYNCDIR, FLUSH. */
	readonly writesMs?: number | undefined;
	/** How long a client may wait for a lock. */
	readonly lockWaitsMs?: number | undefined;
}

/** No client waits for these requests, and abandoning one would leak a reference. */
const NO_DEADLINE = new Set<OpcodeName>(['RELEASE', 'RELEASEDIR', 'FORGET', 'BATCH_FORGET']);
const SYNC_OPCODES = new Set<OpcodeName>(['FSYNC', 'FSYNCDIR', 'FLUSH']);

const classify = (name: OpcodeName): keyof Deadlines => {
	if (name === 'SETLKW') return 'lockWaitsMs';
	return alwaysMutates(OPCODE[name]) || SYNC_OPCODES.has(name) ? 'writesMs' : 'readsMs';
};

/** Expands per-class deadlines to per-opcode deadlines in ms. Omits opcodes whose class has none. */
export const deadlinesByOpcode = (deadlines: Deadlines): Partial<Record<OpcodeName, number>> => {
	const result: Partial<Record<OpcodeName, number>> = {};
	for (const name of Object.keys(OPCODE) as OpcodeName[]) {
		const deadlineMs = deadlines[classify(name)];
		if (deadlineMs !== undefined && !NO_DEADLINE.has(name)) result[name] = deadlineMs;
	}
	return result;
};
