/** Checks that the clients' histories and the final tree are consistent with a single filesystem. Pure. */
import {type Action, buildTempName, type Operation, type Tree} from './history.ts';

export type Histories = ReadonlyMap<string, readonly Operation[]>;

const filterByAction = (operations: readonly Operation[], action: Action): readonly Operation[] =>
	operations.filter(operation => operation.action === action);

/** Returns the results of one node's operations of one kind, by number. */
const mapResults = (
	histories: Histories,
	node: string,
	action: Action,
): ReadonlyMap<number, Operation['result']> =>
	new Map(filterByAction(histories.get(node) ?? [], action).map(({number, result}) => [number, result]));

/**
 * A node must not read a value that was never written, was refused, or is older than one it has seen. Only mirror
 * reads may be stale.
 */
const checkReads = (histories: Histories): string[] =>
	[...histories].flatMap(([node, operations]) => {
		const newest = new Map<string, number>();
		const results = new Map([...histories.keys()].map(key => [key, mapResults(histories, key, 'set')]));
		const messages: string[] = [];
		for (const {action, key, number, result} of operations) {
			const isRead = action === 'read' || action === 'copy';
			if ((action !== 'set' && !isRead) || result !== 'done') continue;
			const before = newest.get(key) ?? 0;
			const written = results.get(key)?.get(number);
			if (isRead) {
				const description = `${node} read ${number} from the register of ${key}${action === 'copy' ? ' while writes were refused' : ''}`;
				if (written === undefined) messages.push(`${description}, which was never written`);
				else if (written === 'refused') messages.push(`${description}, which was refused`);
				// An unacknowledged write may take effect at any later time.
				else if (number < before && written === 'done' && action === 'read')
					messages.push(`${description} after ${before}`);
			}
			newest.set(key, Math.max(before, number));
		}
		return messages;
	});

const checkRegisters = (histories: Histories, tree: Tree): string[] =>
	[...histories.keys()].flatMap(node => {
		const results = mapResults(histories, node, 'set');
		const last = Math.max(
			0,
			...[...results].filter(([, result]) => result === 'done').map(([number]) => number),
		);
		const actual = Number(tree.registers[node] ?? 0);
		const result = results.get(actual);
		if (actual === last || result === 'unknown') return [];
		return [
			`the register of ${node} holds ${actual} (${result ?? 'never written'}), the last acknowledged is ${last}`,
		];
	});

/** After a successful rename, the old name must be gone. */
const checkStaleNames = (histories: Histories, tree: Tree): string[] =>
	[...histories].flatMap(([node, operations]) =>
		filterByAction(operations, 'set').at(-1)?.result === 'done' &&
		tree.registers[buildTempName(node)] !== undefined
			? [`the register of ${node} was renamed but still has its former name`]
			: [],
	);

/** An exclusive name must be created by at most one node, and must then exist. */
const checkClaims = (histories: Histories, tree: Tree): string[] => {
	const claims = new Map<string, Array<readonly [node: string, result: Operation['result']]>>();
	for (const [node, operations] of histories)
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
const checkLogs = (histories: Histories, tree: Tree): string[] =>
	[...histories.keys()].flatMap(node => {
		const results = mapResults(histories, node, 'append');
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

const checkFiles = (histories: Histories, tree: Tree): string[] =>
	[...histories.keys()].flatMap(node => {
		const created = mapResults(histories, node, 'make');
		const removed = mapResults(histories, node, 'remove');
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

/** After this many reads, seconds apart, a register must be in the node's mirror. */
const READS_UNTIL_MIRRORED = 10;

/** A path that always exists must never return ENOENT, because a script would take that for an empty configuration. */
const checkSpuriousEnoent = (histories: Histories): string[] =>
	[...histories].flatMap(([node, operations]) => {
		const reads = new Map<string, number>();
		return operations.flatMap(({action, key, number, result, errno}) => {
			const before = reads.get(key) ?? 0;
			if (result === 'done' && action === 'read') reads.set(key, before + 1);
			if (errno !== 'ENOENT' || action === 'remove') return [];
			if (action !== 'read')
				return [`${node} got ENOENT for ${action} ${number}, in a directory that exists`];
			return before < READS_UNTIL_MIRRORED
				? []
				: [`${node} found no register of ${key} after ${before} reads`];
		});
	});

/**
 * Returns a description of each violation; empty if there is none.
 * @param histories Each node's operations, in program order.
 * @param tree The final content of the filesystem.
 */
export const findViolations = (histories: Histories, tree: Tree): readonly string[] => [
	...checkReads(histories),
	...checkSpuriousEnoent(histories),
	...checkRegisters(histories, tree),
	...checkStaleNames(histories, tree),
	...checkClaims(histories, tree),
	...checkLogs(histories, tree),
	...checkFiles(histories, tree),
];
