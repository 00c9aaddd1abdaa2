/** The operations of `bench/client.c` that the benchmark measures. */

export interface Operation {
	readonly name: string;
	readonly title: string;
	/** The operation's name in `bench/client.c`, if it differs from `name`. */
	readonly clientOperation?: string;
	/** Measured in a tree that has been unchanged for QUIESCE_MS. */
	readonly quiescent?: true;
	/** Duration of an unmeasured run beforehand, for patterns that hekafsd needs time to detect. */
	readonly warmUpMs?: number;
	/** Changes the filesystem. */
	readonly mutates?: true;
	/** Moves a fixed amount of data instead of running for a fixed time; one operation is 128 KiB. */
	readonly sequential?: true;
}

/**
 * Idle time before the read benchmarks, since configuration is read far more often than it is changed. The overlay
 * lets the kernel cache a file once it has been unchanged for 10 s.
 */
export const QUIESCE_MS = 12_000;

/** In execution order: `seq-read` reads what `seq-write` wrote. */
export const OPERATIONS: readonly Operation[] = [
	{name: 'stat-cached', title: 'stat', quiescent: true},
	{name: 'stat-forced', title: 'stat, uncached (AT_STATX_FORCE_SYNC)', quiescent: true},
	{name: 'stat-absent', title: 'stat of an absent name', quiescent: true, warmUpMs: 1000},
	{name: 'open-read', title: 'open, read 4 KiB, close', quiescent: true},
	{name: 'readdir', title: 'readdir of 1,000', quiescent: true},
	{name: 'readdir-stat', title: 'readdir of 1,000, stat of each', quiescent: true},
	{name: 'create', title: 'create, write 1 KiB, close', mutates: true},
	{name: 'overwrite', title: 'overwrite (O_TRUNC) with 1 KiB', mutates: true},
	{name: 'replace', title: 'write 1 KiB to a new file, rename', mutates: true},
	{name: 'mkdir-rmdir', title: 'mkdir, rmdir', mutates: true},
	{
		name: 'absent-after',
		clientOperation: 'stat-absent',
		title: 'stat of an absent name, right after changes',
	},
	{name: 'read-after', clientOperation: 'open-read', title: 'open, read 4 KiB, close, right after changes'},
	{name: 'seq-write', title: 'sequential write, 128 KiB', sequential: true},
	{name: 'seq-read', title: 'sequential read, 128 KiB', sequential: true},
];

/** The numbers of concurrent clients. Each gets its own table line. */
export const CLIENTS: readonly number[] = [1, 8];
