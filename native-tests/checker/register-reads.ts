/**
 * Checks the reads of the registers. Pure.
 *
 * A register has one writer, whose values increase, so the order of its writes is known and linearizability needs no
 * search: no read may return a value before its write began, or a value older than one that an operation had written or
 * read before the read began (Lamport's atomic register).
 *
 * A write with an unknown outcome may have reached only a minority of the bricks, and a heal may later spread or drop
 * it. Its value may therefore appear and disappear at any time after the invocation. A read of such a value is never
 * stale, and proves only that the acknowledged writes before that value have happened.
 */
import {type Ledgers, isRead, type Operation} from './ledger.ts';
import {findOwner, listKeys} from './registers.ts';

/** The time from just before a hekafsd was killed until its replacement ran. */
export interface Restart {
	readonly node: string;
	readonly fromUs: number;
	readonly toUs: number;
	/** The replacement could not take the mount over, so the mount point was an empty directory for a moment. */
	readonly hasRemounted?: boolean;
}

/** An acknowledged write of a register, or a read that returned a value. */
interface Observation {
	readonly node: string;
	readonly operation: Operation;
	/** The newest acknowledged value that the operation proves to have been written; 0 if there is none. */
	readonly floor: number;
	/** True for a read of an acknowledged value, or of ENOENT, which stands for the initial value 0. */
	readonly canBeStale: boolean;
}

export const describeOperation = (
	node: string,
	{action, key, number, errno, invokedUs}: Operation,
): string => {
	const verb =
		action === 'set' || action === 'commit'
			? `wrote ${number} to`
			: `read ${errno === 'ENOENT' ? errno : number} from`;
	const quorum = action === 'offline-read' ? ' without quorum' : '';
	return `${node} ${verb} the register of ${key}${quorum} at ${invokedUs} µs`;
};

/**
 * Finds the reads that are older than an observation that returned before they began.
 * @returns For each such read, the newest of those observations.
 */
const findStaleReads = (observations: readonly Observation[]): ReadonlyMap<Observation, Observation> => {
	const byReturn = observations.toSorted((a, b) => a.operation.returnedUs - b.operation.returnedUs);
	const stale = new Map<Observation, Observation>();
	let newest: Observation | undefined;
	let next = 0;
	for (const read of observations.toSorted((a, b) => a.operation.invokedUs - b.operation.invokedUs)) {
		for (; next < byReturn.length && byReturn[next]!.operation.returnedUs < read.operation.invokedUs; next++)
			if (byReturn[next]!.floor > (newest?.floor ?? 0)) newest = byReturn[next];
		if (read.canBeStale && newest !== undefined && read.operation.number < newest.floor)
			stale.set(read, newest);
	}
	return stale;
};

/**
 * Groups observations by the run of hekafsd that served them, and drops those that overlap a restart. Reads without
 * quorum are certain to be monotonic only within a run, because the faults also keep the seen marks from reaching the
 * disk. cluster/own-writes.test.ts checks restarts with a working disk.
 */
export const groupByRun = <T extends Pick<Observation, 'node' | 'operation'>>(
	observations: readonly T[],
	restarts: readonly Restart[],
): T[][] => {
	const runs = new Map<string, T[]>();
	for (const observation of observations) {
		const {node, operation} = observation;
		const begun = restarts.filter(restart => restart.node === node && restart.fromUs <= operation.returnedUs);
		if (begun.some(({toUs}) => toUs >= operation.invokedUs)) continue;
		const run = `${node} ${begun.length}`;
		if (!runs.has(run)) runs.set(run, []);
		runs.get(run)!.push(observation);
	}
	return [...runs.values()];
};

/** Returns why no read may have returned the value of this write, or undefined if the read is possible. */
export const explainImpossibleRead = (read: Operation, write: Operation | undefined): string | undefined => {
	if (write === undefined) return 'was never written';
	if (write.result === 'refused') return 'was refused';
	return read.returnedUs < write.invokedUs ? 'was written only later' : undefined;
};

const checkRegister = (key: string, ledgers: Ledgers, restarts: readonly Restart[]): string[] => {
	const owner = findOwner(key);
	const writes = ledgers.get(owner)!.filter(each => each.action === 'set' && each.key === key);
	const writesByValue = new Map(writes.map(write => [write.number, write]));
	const acknowledged = writes.filter(({result}) => result === 'done');
	const observations: Observation[] = acknowledged.map(operation => ({
		node: owner,
		operation,
		floor: operation.number,
		canBeStale: false,
	}));
	const messages: string[] = [];
	for (const [node, operations] of ledgers)
		for (const operation of operations.filter(each => isRead(each) && each.key === key)) {
			if (operation.errno === 'ENOENT') observations.push({node, operation, floor: 0, canBeStale: true});
			if (operation.result !== 'done') continue;
			const write = writesByValue.get(operation.number);
			const problem = explainImpossibleRead(operation, write);
			if (problem === undefined) {
				const floor = acknowledged.findLast(({number}) => number <= operation.number)?.number ?? 0;
				observations.push({node, operation, floor, canBeStale: floor === operation.number});
			} else messages.push(`${describeOperation(node, operation)}, a value that ${problem}`);
		}
	const withQuorum = observations.filter(({operation}) => operation.action !== 'offline-read');
	// A read that breaks both rules is reported once, as not linearizable.
	const stale = new Map<Observation, string>();
	for (const [rule, groups] of [
		['not monotonic', groupByRun(observations, restarts)],
		['not linearizable', [withQuorum]],
	] as const)
		for (const [read, newer] of groups.flatMap(group => [...findStaleReads(group)])) {
			const gapMs = (read.operation.invokedUs - newer.operation.returnedUs) / 1000;
			stale.set(
				read,
				`${rule}: ${describeOperation(read.node, read.operation)}, ${gapMs} ms after ${describeOperation(newer.node, newer.operation)}`,
			);
		}
	return [...messages, ...stale.values()];
};

/**
 * Checks that writes and reads with quorum are linearizable across all nodes, and that a node's writes and reads, with
 * or without quorum, are monotonic within one run of its hekafsd. A read may fail with any error but ENOENT.
 * @returns A description of each violation.
 */
export const checkRegisterReads = (ledgers: Ledgers, restarts: readonly Restart[]): string[] =>
	listKeys([...ledgers.keys()]).flatMap(key => checkRegister(key, ledgers, restarts));
