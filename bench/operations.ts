/** The operations of `bench/client.c` that the benchmark measures. */

export interface Operation {
	readonly name: string;
	readonly title: string;
	/** Moves a fixed amount of data instead of running for a fixed time; one operation is 128 KiB. */
	readonly sequential?: true;
}

/** In execution order: `seq-read` reads what `seq-write` wrote. */
export const OPERATIONS: readonly Operation[] = [
	{name: 'stat-cached', title: 'stat'},
	{name: 'stat-forced', title: 'stat, uncached (AT_STATX_FORCE_SYNC)'},
	{name: 'stat-absent', title: 'stat of an absent name'},
	{name: 'open-read', title: 'open, read 4 KiB, close'},
	{name: 'readdir', title: 'readdir of 1,000'},
	{name: 'readdir-stat', title: 'readdir of 1,000, stat of each'},
	{name: 'create', title: 'create, write 1 KiB, close'},
	{name: 'overwrite', title: 'overwrite (O_TRUNC) with 1 KiB'},
	{name: 'replace', title: 'write 1 KiB to a new file, rename'},
	{name: 'mkdir-rmdir', title: 'mkdir, rmdir'},
	{name: 'seq-write', title: 'sequential write, 128 KiB', sequential: true},
	{name: 'seq-read', title: 'sequential read, 128 KiB', sequential: true},
];

/** The numbers of concurrent clients. Each gets its own table line. */
export const CLIENTS: readonly number[] = [1, 8];
