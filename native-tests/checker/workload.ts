/**
 * The clock, schedule and files that the consistency checker shares with its clients.
 *
 * All nodes follow one cycle. Each cycle begins with a single rename on one node, the first writer, while the other
 * nodes read that register in a burst. Then every node runs one round of changes. For the rest of the cycle, only the
 * first writer replaces its status register periodically, so the mirrors serve the other top-level directories. In
 * the middle of the cycle, one or two nodes commit several files as one change, while the other nodes read these files.
 */

/**
 * Stretches the clients' schedule by this factor. The schedule does not wait for the cluster, so it saturates a slower
 * machine, on which the nodes then rarely become healthy.
 */
export const SLOWDOWN = Number(process.env['HEKAFS_CHECKER_SLOWDOWN'] ?? 1);
if (!(SLOWDOWN >= 1 && SLOWDOWN <= 4))
	throw new Error('HEKAFS_CHECKER_SLOWDOWN must be a number from 1 to 4');

/** A round on each of four nodes takes up to four seconds on two slow CPUs, including the journals and mirrors. */
export const CYCLE_MS = 8000 * SLOWDOWN;

/** Paths on a host. They are under `/srv`, which survives a power cut and is visible below `Host.directory`. */
export const FILES = {
	writerLedger: '/srv/writer-ledger',
	readerLedger: '/srv/reader-ledger',
	committerLedger: '/srv/committer-ledger',
	/** The clients exit once this exists. */
	stop: '/srv/stop-checking',
	/** While this exists, no client begins a change, except for a writer that writes continuously. */
	pauseWriting: '/srv/pause-writing',
	/** While this exists, the writer does not pause, so its node stays announced. */
	writeContinuously: '/srv/write-continuously',
	/** While this exists, the reader pauses for much less than a lease, so its node keeps renewing the lease. */
	readContinuously: '/srv/read-continuously',
} as const;

/**
 * Returns CLOCK_MONOTONIC in microseconds. Values from different lab hosts are comparable, also across a simulated
 * power cut, because the hosts share one kernel and have no time namespace (support/lab/namespaces.ts).
 */
export const readClockUs = (): number => Number(process.hrtime.bigint() / 1000n);

/** Returns the number of the cycle that contains a time. */
export const findCycle = (timeUs: number): number => Math.floor(timeUs / 1000 / CYCLE_MS);
