/** Open handles as one process leaves them to the next, which has the same descriptors. */
import {
	BLOCK,
	BUCKETS,
	DESCRIPTOR,
	FLOCK,
	FREE_HEAD,
	GENERATION,
	HANDLE_KINDS,
	type Handle,
	type HandleBuffers,
	KIND,
	LENGTH,
	LOCKED,
	LOCKED_BY,
	NEXT,
	ownerOf,
	PARKED,
	readHandle,
	SEQUENCE,
	SINCE,
	SLOT_BITS,
	SLOT_MASK,
	STATE,
	STATE_OPEN,
	unparkHandle,
	UNTOUCHED,
	USED,
	WATCHED,
	WORDS,
	writeHandle,
} from './handle-layout.ts';
import {decodeLocks, encodeLocks} from './lock-ranges.ts';
import {Slab} from './slab.ts';

export interface HandleRecord extends Handle {
	/** Decimal. */
	readonly owner: string;
	/** As `HeldLocks.sinceOf` and `lockedBy`. */
	readonly since: number;
	readonly lockedBy: number;
	/** Of a `lock`: the file handle through which it came, and its ranges with decimal ends. */
	readonly locks: {
		readonly via: number;
		readonly ranges: ReadonlyArray<readonly [type: number, pid: number, start: string, end: string]>;
	} | null;
	/** Of a `text`, in base64. */
	readonly text: string | null;
}

/**
 * Replaces the descriptors in the table of a killed process.
 * @param take gets one of them, and returns one of this process for the same file, or a negative errno: then the file is opened anew when the
 * handle is used
 */
export const renumber = (buffers: HandleBuffers, take: (fd: number) => number): void => {
	const cells = new Int32Array(buffers.handles);
	for (let at = WORDS; at < cells[UNTOUCHED]! * WORDS; at += WORDS) {
		const isOpen = cells[at + STATE] === STATE_OPEN && cells[at + KIND] !== HANDLE_KINDS.retired;
		if (!isOpen || cells[at + DESCRIPTOR]! < 0) continue;
		const fd = take(cells[at + DESCRIPTOR]!);
		cells[at + DESCRIPTOR] = Math.max(fd, -1);
		if (fd < 0) cells.fill(0, at + PARKED, at + PARKED + 1).fill(0, at + GENERATION, at + GENERATION + 1);
	}
};

/**
 * All open handles, without the names that directories have given: a listing goes on by its position. Nobody may use the table meanwhile.
 * @returns undefined when a file that waits in a socket gets no descriptor
 */
export const recordsOf = (buffers: HandleBuffers): readonly HandleRecord[] | undefined => {
	const cells = new Int32Array(buffers.handles);
	const texts = new Slab(buffers.texts);
	const records: HandleRecord[] = [];
	for (let at = WORDS; at < cells[UNTOUCHED]! * WORDS; at += WORDS) {
		if (cells[at + STATE] !== STATE_OPEN || cells[at + KIND] === HANDLE_KINDS.retired) continue;
		const fd = unparkHandle(cells, at);
		if (fd < -1) return undefined;
		const handle = {...readHandle(cells, at), fd};
		const block = cells[at + BLOCK]!;
		const bytes = Buffer.from(block === 0 ? [] : texts.view(block, cells[at + LENGTH]!));
		const {via, ranges} = decodeLocks(handle.kind === 'lock' ? bytes : Buffer.alloc(0));
		records.push({
			...handle,
			owner: String(ownerOf(cells, at)),
			since: cells[at + SINCE]!,
			lockedBy: cells[at + LOCKED_BY]!,
			locks:
				handle.kind === 'lock'
					? {via, ranges: ranges.map(({type, pid, start, end}) => [type, pid, String(start), String(end)])}
					: null,
			text: handle.kind === 'text' ? bytes.toString('base64') : null,
		});
	}
	return records;
};

const bytesFor = ({locks, text}: HandleRecord): Buffer | undefined => {
	if (text !== null) return Buffer.from(text, 'base64');
	if (locks === null) return undefined;
	const ranges = locks.ranges.map(([type, pid, start, end]) => ({
		type,
		pid,
		start: BigInt(start),
		end: BigInt(end),
	}));
	return encodeLocks({via: locks.via, ranges});
};

/** Takes the handles over. To be called first of all; the table must have room for their numbers. */
export const fillHandles = (buffers: HandleBuffers, records: readonly HandleRecord[]): void => {
	const cells = new Int32Array(buffers.handles);
	const texts = new Slab(buffers.texts);
	const buckets = ((cells.length - BUCKETS) / WORDS) * WORDS;
	for (const record of records) {
		const slot = record.fh & SLOT_MASK;
		for (; cells[UNTOUCHED]! < slot; cells[UNTOUCHED]!++) {
			cells[cells[UNTOUCHED]! * WORDS + NEXT] = cells[FREE_HEAD]!;
			cells[FREE_HEAD] = cells[UNTOUCHED]!;
		}
		cells[UNTOUCHED] = slot + 1;
		const at = slot * WORDS;
		const bytes = bytesFor(record);
		const block = bytes === undefined ? 0 : texts.store(bytes);
		writeHandle(cells, at, {...record, owner: BigInt(record.owner)}, block, bytes?.length ?? 0);
		cells[at + SEQUENCE] = record.fh >>> SLOT_BITS;
		cells[at + FLOCK] = record.flock;
		cells[at + SINCE] = record.since;
		cells[at + LOCKED_BY] = record.lockedBy;
		const bucket = buckets + (record.nodeid & (BUCKETS - 1));
		cells[at + NEXT] = cells[bucket]!;
		cells[bucket] = slot;
		cells[USED] = cells[USED]! + 1;
	}
	// Somebody is to look after locks, and after files that were opened from memory.
	cells[WATCHED] = 1;
	cells[LOCKED] = 1;
};
