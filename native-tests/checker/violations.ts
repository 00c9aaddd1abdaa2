/** Checks that the clients' ledgers and the final tree are consistent with a single filesystem. Pure. */
import {checkCommits} from './commits.ts';
import {type Action, buildTempName, type Ledgers, isRead, type Operation, type Tree} from './ledger.ts';
import {checkRegisterReads, type Restart} from './register-reads.ts';
import {findOwner, listKeys} from './registers.ts';
import {findCycle} from './workload.ts';

const filterByAction = (operations: readonly Operation[], action: Action): readonly Operation[] =>
	operations.filter(operation => operation.action === action);

/** Returns the results of the operations of one kind on one key, by number. */
const mapResults = (
	ledgers: Ledgers,
	key: string,
	action: Action,
): ReadonlyMap<number, Operation['result']> =>
	new Map(
		filterByAction(ledgers.get(findOwner(key)) ?? [], action)
			.filter(each => each.key === key)
			.map(({number, result}) => [number, result]),
	);

const checkRegisters = (ledgers: Ledgers, tree: Tree): string[] =>
	listKeys([...ledgers.keys()]).flatMap(key => {
		const results = mapResults(ledgers, key, 'set');
		const last = Math.max(
			0,
			...[...results].filter(([, result]) => result === 'done').map(([number]) => number),
		);
		const actual = Number(tree.registers[key] ?? 0);
		const result = results.get(actual);
		if (actual === last || result === 'unknown') return [];
		return [
			`the register of ${key} holds ${actual} (${result ?? 'never written'}), the last acknowledged is ${last}`,
		];
	});

/** After a successful rename, the old name must be gone. */
const checkStaleNames = (ledgers: Ledgers, tree: Tree): string[] =>
	[...ledgers.values()].flatMap(operations =>
		filterByAction(operations, 'set')
			.filter(({key, number, result}) => result === 'done' && buildTempName(key, number) in tree.registers)
			.map(
				({key, number}) =>
					`value ${number} of the register of ${key} was renamed but still has its former name`,
			),
	);

/** An exclusive name must be created by at most one node, and must then exist. */
const checkClaims = (ledgers: Ledgers, tree: Tree): string[] => {
	const claims = new Map<string, Array<readonly [node: string, result: Operation['result']]>>();
	for (const [node, operations] of ledgers)
		for (const {key, result} of filterByAction(operations, 'claim'))
			claims.set(key, [...(claims.get(key) ?? []), [node, result] as const]);
	return [...claims].flatMap(([key, attempts]) => {
		const creators = attempts.filter(([, result]) => result === 'done').map(([node]) => node);
		if (creators.length > 1) return [`${creators.join(' and ')} made the exclusive name ${key}`];
		const content = tree.claims[key];
		if (creators.length === 1 && content === undefined)
			return [`the exclusive name ${key} of ${creators[0]!} is missing`];
		// Every second claim is an empty file, which does not identify its creator.
		if (content === undefined || content === '') return [];
		const isPossibleOwner = attempts.some(([node, result]) => node === content && result !== 'refused');
		return isPossibleOwner && (creators.length === 0 || creators[0] === content)
			? []
			: [`the exclusive name ${key} is ${content}'s, made by ${creators[0] ?? 'no node'}`];
	});
};

/** A log must have each acknowledged line once, each unknown line at most once, and no other line. */
const checkLogs = (ledgers: Ledgers, tree: Tree): string[] =>
	[...ledgers.keys()].flatMap(node => {
		const results = mapResults(ledgers, node, 'append');
		const lines = (tree.logs[node] ?? '').split('\n').filter(line => line !== '');
		const counts = new Map<number, number>();
		for (const line of lines) counts.set(Number(line), (counts.get(Number(line)) ?? 0) + 1);
		const lost = [...results].filter(([number, result]) => result === 'done' && !counts.has(number));
		return [
			...lost.map(([number]) => `the acknowledged line ${number} of ${node} is lost`),
			...[...counts].flatMap(([number, count]) => {
				const result = results.get(number);
				if (result === undefined) return [`the log of ${node} has line ${number}, which was never written`];
				if (result === 'refused') return [`the refused line ${number} of ${node} is there`];
				return count === 1 ? [] : [`line ${number} of ${node} is there ${count} times`];
			}),
		];
	});

const checkFiles = (ledgers: Ledgers, tree: Tree): string[] =>
	[...ledgers.keys()].flatMap(node => {
		const created = mapResults(ledgers, node, 'make');
		const removed = mapResults(ledgers, node, 'remove');
		return [...created].flatMap(([number, result]) => {
			const content = tree.files[`${node}-${number}`];
			const removal = removed.get(number);
			if (removal === 'done')
				return content === undefined ? [] : [`the removed file ${number} of ${node} is back`];
			if (result === 'refused')
				return content === String(number) ? [`the refused file ${number} of ${node} is there`] : [];
			if (result === 'unknown' || removal === 'unknown' || content === String(number)) return [];
			return [`the file ${number} of ${node} holds ${JSON.stringify(content)}`];
		});
	});

/** After a node has read a register with quorum in this many cycles, the register must be in its mirror on disk. */
const CYCLES_UNTIL_MIRRORED = 10;

/**
 * A path that always exists must never return ENOENT while the overlay is mounted, because a script would take that for
 * an empty configuration.
 */
const checkSpuriousEnoent = (ledgers: Ledgers, restarts: readonly Restart[]): string[] =>
	[...ledgers].flatMap(([node, operations]) => {
		const remounts = restarts.filter(restart => restart.node === node && restart.hasRemounted === true);
		const cyclesByKey = new Map<string, Set<number>>();
		return operations.flatMap(operation => {
			const {action, key, number, result, errno, invokedUs} = operation;
			const cycles = cyclesByKey.get(key) ?? new Set();
			if (result === 'done' && action === 'read') cyclesByKey.set(key, cycles.add(findCycle(invokedUs)));
			if (errno !== 'ENOENT' || action === 'remove') return [];
			if (remounts.some(({fromUs, toUs}) => fromUs <= invokedUs && invokedUs <= toUs)) return [];
			if (!isRead(operation))
				return [`${node} got ENOENT for ${action} ${number}, in a directory that exists`];
			return cycles.size < CYCLES_UNTIL_MIRRORED
				? []
				: [`${node} found no register of ${key} after reading it in ${cycles.size} cycles`];
		});
	});

/** The errors that no operation of the checker can cause by itself. */
const OVERLAY_ERRNOS = new Set(['ETIMEDOUT', 'EROFS', 'EIO', 'ENOTCONN', 'ECONNABORTED', 'ENFILE', 'ENOLCK']);

/**
 * After such an error the node is not healthy, and gives a reason: why it refuses writes, or else the failure itself
 * (invariant P21). A new hekafsd does not know the failures of its predecessor.
 */
const checkHiddenFailures = (ledgers: Ledgers, restarts: readonly Restart[]): string[] =>
	[...ledgers].flatMap(([node, operations]) =>
		operations.flatMap(({action, key, errno, report, invokedUs, returnedUs}) => {
			if (report === undefined || !OVERLAY_ERRNOS.has(errno)) return [];
			if (/^refusing:.|^degraded:.*calls-failing/.test(report)) return [];
			if (restarts.some(each => each.node === node && each.fromUs <= returnedUs && invokedUs <= each.toUs))
				return [];
			return [`${node} got ${errno} for ${action} ${key} at ${returnedUs} µs, but reported "${report}"`];
		}),
	);

/**
 * Returns a description of each violation; empty if there is none.
 * @param tree The final content of the filesystem.
 * @param restarts Every kill and power cut of a hekafsd.
 */
export const findViolations = (
	ledgers: Ledgers,
	tree: Tree,
	restarts: readonly Restart[],
): readonly string[] => [
	...checkRegisterReads(ledgers, restarts),
	...checkCommits(ledgers, tree, restarts),
	...checkSpuriousEnoent(ledgers, restarts),
	...checkHiddenFailures(ledgers, restarts),
	...checkRegisters(ledgers, tree),
	...checkStaleNames(ledgers, tree),
	...checkClaims(ledgers, tree),
	...checkLogs(ledgers, tree),
	...checkFiles(ledgers, tree),
];
