/** Observes how a node serves reads (ADR-0017): from the mirror, from the servers under a lease, or without a lease. */
import {readdir} from 'node:fs/promises';
import {join} from 'node:path';
import {setTimeout as delay} from 'node:timers/promises';
import {queryControl} from '../../../src/cluster/api/control-client.ts';
import {type Host} from '../lab/lab-host.ts';
import {DEFAULT_TIMEOUT_MS} from '../wait-for.ts';

/** The values of the label `source` of `hekafs_reads_total`. */
export const READ_SOURCES = ['mirror', 'lease', 'uncached'] as const;

/** Read requests since the start of hekafsd. */
export type ReadCounts = Readonly<Record<(typeof READ_SOURCES)[number], number>>;

const READ_INTERVAL_MS = 20;

/**
 * Fetches `hekafs_reads_total`. hekafsd caches its metrics for a second.
 * @throws Error if a sample is missing.
 */
export const fetchReadCounts = async ({name, namespaces}: Host): Promise<ReadCounts> => {
	const socketPath = `/proc/${namespaces.initPid}/root/run/hekafs/control.sock`;
	const lines = (await queryControl('/metrics', {socketPath})).split('\n');
	const count = (source: string): number => {
		const sample = `hekafs_reads_total{source="${source}"} `;
		const line = lines.find(candidate => candidate.startsWith(sample));
		if (line === undefined) throw new Error(`${name} has no metric ${sample}`);
		return Number(line.slice(sample.length));
	};
	return {mirror: count('mirror'), lease: count('lease'), uncached: count('uncached')};
};

/**
 * Repeats a read until the host's mirror has served one of the repetitions. This takes at least a second.
 * @param read Reads on the host, and may assert the result.
 * @returns The counts after the last read.
 * @throws Error after `DEFAULT_TIMEOUT_MS`, or the error of `read`.
 */
export const readUntilMirrorServes = async (
	host: Host,
	read: () => Promise<unknown>,
): Promise<ReadCounts> => {
	const endMs = performance.now() + DEFAULT_TIMEOUT_MS;
	const readUntil = async (isDone: (counts: ReadCounts) => boolean): Promise<ReadCounts> => {
		for (;;) {
			await read();
			const counts = await fetchReadCounts(host);
			if (isDone(counts)) return counts;
			if (performance.now() > endMs)
				throw new Error(`the mirror of ${host.name} serves no reads: ${JSON.stringify(counts)}`);
			await delay(READ_INTERVAL_MS);
		}
	};
	// The first sample may predate this call, so the next different one is the baseline.
	const cached = await fetchReadCounts(host);
	const baseline = await readUntil(counts => READ_SOURCES.some(source => counts[source] !== cached[source]));
	return readUntil(({mirror}) => mirror > baseline.mirror);
};

/** Lists the writers' announcements on the brick of a config server, without a request to any mount. */
export const listAnnouncements = async (server: Host): Promise<string[]> => {
	const bricks = join(server.directory, 'var/lib/hekafs/bricks');
	const [brick] = await readdir(bricks);
	return (await readdir(join(bricks, brick!, '.hekafs/writers/scopes'))).filter(name => name !== 'moves');
};
