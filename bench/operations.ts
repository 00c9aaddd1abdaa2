/** What is measured: the operations of `bench/client.c`, and in which of the bars each counts. */

export interface Operation {
	readonly name: string;
	readonly title: string;
	/** Of `bench/client.c`, when it is measured in more than one way. */
	readonly does?: string;
	/** Measured in a tree that nobody has changed for REST_MS. */
	readonly atRest?: true;
	/** How long it runs before it is measured, where hekafsd needs that to notice a pattern. */
	readonly warmUpMs?: number;
	/** Changes the filesystem. */
	readonly mutates?: true;
	/** Moves a fixed amount of data instead of running for a fixed time; one operation is 128 KiB. */
	readonly sequential?: true;
}

/**
 * Configuration is read far more often than it is changed: so long nobody changes anything before the readings at rest. The
 * overlay keeps what was read in the kernel once a file has not changed for 10 s (src/overlay/caches/kept-pages.ts).
 */
export const REST_MS = 12_000;

/** In the order in which they run: `seq-read` reads what `seq-write` wrote. */
export const OPERATIONS: readonly Operation[] = [
	{name: 'stat-cached', title: 'stat', atRest: true},
	{name: 'stat-forced', title: 'stat, uncached (AT_STATX_FORCE_SYNC)', atRest: true},
	{name: 'stat-absent', title: 'stat of an absent name', atRest: true, warmUpMs: 1000},
	{name: 'open-read', title: 'open, read 4 KiB, close', atRest: true},
	{name: 'readdir', title: 'readdir of 1,000', atRest: true},
	{name: 'readdir-stat', title: 'readdir of 1,000, stat of each', atRest: true},
	{name: 'create', title: 'create, write 1 KiB, close', mutates: true},
	{name: 'overwrite', title: 'overwrite (O_TRUNC) with 1 KiB', mutates: true},
	{name: 'replace', title: 'write 1 KiB to a new file, rename', mutates: true},
	{name: 'mkdir-rmdir', title: 'mkdir, rmdir', mutates: true},
	{name: 'absent-after', does: 'stat-absent', title: 'stat of an absent name, right after changes'},
	{name: 'read-after', does: 'open-read', title: 'open, read 4 KiB, close, right after changes'},
	{name: 'seq-write', title: 'sequential write, 128 KiB', sequential: true},
	{name: 'seq-read', title: 'sequential read, 128 KiB', sequential: true},
];

/** How many clients work at once; each count is a line of its own. */
export const CLIENTS: readonly number[] = [1, 8];
