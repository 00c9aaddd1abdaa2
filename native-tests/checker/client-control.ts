/** Steers the checker's clients through their control files, so that reads come from a chosen source. */
import {rmSync, writeFileSync} from 'node:fs';
import {join} from 'node:path';
import {type Host} from '../support/lab/lab-host.ts';
import {fetchReadCounts, type ReadCounts} from '../support/cluster/read-sources.ts';
import {waitFor} from '../support/wait-for.ts';
import {FILES} from './workload.ts';

/** There is no announcement or lease while another fault prevents it, so a wait for one must end. */
const WAIT_MS = 30_000;
/** The read requests that each source serves in one call of `readUnderLeases`. */
const READS_PER_SOURCE = 300;

/** How many callers need each control file, by its path on the machine. */
const users = new Map<string, number>();

/** Creates one of `FILES` on each host. It is removed when all who created it have disposed of their result. */
export const createControlFile = (hosts: readonly Host[], file: string): Disposable => {
	const count = (by: 1 | -1): void => {
		for (const path of hosts.map(({directory}) => join(directory, file))) {
			users.set(path, (users.get(path) ?? 0) + by);
			if (users.get(path) === 0) rmSync(path);
			else writeFileSync(path, '');
		}
	};
	count(1);
	return {[Symbol.dispose]: () => count(-1)};
};

/** Resolves with true as soon as the condition holds, and with false if it does not hold in time. */
export const becomesTrue = async (condition: () => boolean | Promise<boolean>): Promise<boolean> =>
	waitFor(condition, {what: 'the condition', deadlineMs: WAIT_MS, intervalMs: 50}).catch(() => false);

/** Resolves with whether one source serves further reads on the host. */
export const servesFrom = async (host: Host, source: keyof ReadCounts): Promise<boolean> => {
	let first: number | undefined;
	return becomesTrue(async () => {
		const count = (await fetchReadCounts(host))[source];
		return count >= (first ??= count) + READS_PER_SOURCE;
	});
};

/**
 * Pauses the writers until the mirrors of two nodes serve, and then lets one of them write alone, which retains its
 * lease. Both read throughout. The normal workload rarely leaves a busy machine quiet for long enough.
 * @param turn Selects the two nodes.
 * @param isEnough Ends the reading that follows the writes.
 */
export const readUnderLeases = async (
	hosts: readonly Host[],
	turn: number,
	isEnough: () => Promise<boolean>,
): Promise<void> => {
	const [writer, other] = [hosts[turn % hosts.length]!, hosts[(turn + 1) % hosts.length]!];
	using _paused = createControlFile(hosts, FILES.pauseWriting);
	using _reading = createControlFile([writer, other], FILES.readContinuously);
	await Promise.all([writer, other].map(async host => servesFrom(host, 'mirror')));
	{
		using _writing = createControlFile([writer], FILES.writeContinuously);
		await Promise.all([servesFrom(writer, 'lease'), servesFrom(other, 'mirror')]);
	}
	await becomesTrue(isEnough);
};
