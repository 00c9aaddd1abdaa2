/** Checks that the clients' histories and the final tree are consistent with a single filesystem. Pure. */
import {type Action, nameOfNew, type Operation, type Tree} from './history.ts';

export type Histories = ReadonlyMap<string, readonly Operation[]>;

const of = (operations: readonly Operation[], action: Action): readonly Operation[] =>
	operations.filter(operation => operation.action === action);

/** Returns the results of one node's operations of one kind, by number. */
const resultsOf = (
	histories: Histories,
	node: string,
	action: Action,
): ReadonlyMap<number, Operation['result']> =>
	new Map(of(histories.get(node) ?? [], action).map(({number, result}) => [number, result]));

/**
 * A node must not read a value that was never written, was refused, or is older than one it has seen. Only mirror
 * reads may be stale.
 */
const wrongReads = (histories: Histories): string[] =>
	[...histories].flatMap(([node, operations]) => {
		const newest = new Map<string, number>();
		const results = new Map([...histories.keys()].map(key => [key, resultsOf(histories, key, 'set')]));
		const wrong: string[] = [];
		for (const {action, key, number, result} of operations) {
			const isRead = action === 'read' || action === 'copy';
			if ((action !== 'set' && !isRead) || result !== 'done') continue;
			const before = newest.get(key) ?? 0;
			const written = results.get(key)?.get(number);
			if (isRead) {
				const what = `${node} read ${number} from the register of ${key}${action === 'copy' ? ' while writes were refused' : ''}`;
				if (written === undefined) wrong.push(`${what}, which was never written`);
				else if (written === 'refused') wrong.push(`${what}, which was refused`);
				// An unacknowledged write may take effect at any later time.
				else if (number < before && written === 'done' && action === 'read')
					wrong.push(`${what} after ${before}`);
			}
			newest.set(key, Math.max(before, number));
		}
		return wrong;
	});

const wrongRegisters = (histories: Histories, tree: Tree): string[] =>
	[...histories.keys()].flatMap(node => {
		const results = resultsOf(histories, node, 'set');
		const last = Math.max(
			0,
			...[...results].filter(([, result]) => result === 'done').map(([number]) => number),
		);
		const found = Number(tree.registers[node] ?? 0);
		const result = results.get(found);
		if (found === last || result === 'unknown') return [];
		return [
			`the register of ${node} holds ${found} (${result ?? 'never written'}), the last acknowledged is ${last}`,
		];
	});

/** After a successful rename, the old name must be gone. */
const leftNames = (histories: Histories, tree: Tree): string[] =>
	[...histories].flatMap(([node, operations]) =>
		of(operations, 'set').at(-1)?.result === 'done' && tree.registers[nameOfNew(node)] !== undefined
			? [`the register of ${node} was renamed but still has its former name`]
			: [],
	);

/** An exclusive name must be created by at most one node, and must then exist. */
const wrongClaims = (histories: Histories, tree: Tree): string[] => {
	const claims = new Map<string, Array<readonly [node: string, result: Operation['result']]>>();
	for (const [node, operations] of histories)
		for (const {key, result} of of(operations, 'claim'))
			claims.set(key, [...(claims.get(key) ?? []), [node, result] as const]);
	return [...claims].flatMap(([key, attempts]) => {
		const makers = attempts.filter(([, result]) => result === 'done').map(([node]) => node);
		if (makers.length > 1) return [`${makers.join(' and ')} made the exclusive name ${key}`];
		const content = tree.claims[key];
		if (makers.length === 1 && content === undefined)
			return [`the exclusive name ${key} of ${makers[0]!} is missing`];
		// Every second claim is an empty file, which does not identify its creator.
		if (content === undefined || content === '') return [];
		const isOf = attempts.some(([node, result]) => node === content && result !== 'refused');
		return isOf && (makers.length === 0 || makers[0] === content)
			? []
			: [`the exclusive name ${key} is ${content}'s, made by ${makers[0] ?? 'no node'}`];
	});
};

/** A log must have each acknowledged line once, each unknown line at most once, and no other line. */
const wrongLogs = (histories: Histories, tree: Tree): string[] =>
	[...histories.keys()].flatMap(node => {
		const results = resultsOf(histories, node, 'append');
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

const wrongFiles = (histories: Histories, tree: Tree): string[] =>
	[...histories.keys()].flatMap(node => {
		const made = resultsOf(histories, node, 'make');
		const removed = resultsOf(histories, node, 'remove');
		return [...made].flatMap(([number, result]) => {
			const content = tree.files[`${node}-${number}`];
			const end = removed.get(number);
			if (end === 'done')
				return content === undefined ? [] : [`the removed file ${number} of ${node} is back`];
			if (result === 'refused')
				return content === String(number) ? [`the refused file ${number} of ${node} is there`] : [];
			if (result === 'unknown' || end === 'unknown' || content === String(number)) return [];
			return [`the file ${number} of ${node} holds ${JSON.stringify(content)}`];
		});
	});

/** After this many reads, seconds apart, a register must be in the node's mirror. */
const READS_UNTIL_COPIED = 10;

/** A path that always exists must never return ENOENT, because a script would take that for an empty configuration. */
const wrongAbsences = (histories: Histories): string[] =>
	[...histories].flatMap(([node, operations]) => {
		const reads = new Map<string, number>();
		return operations.flatMap(({action, key, number, result, errno}) => {
			const before = reads.get(key) ?? 0;
			if (result === 'done' && action === 'read') reads.set(key, before + 1);
			if (errno !== 'ENOENT' || action === 'remove') return [];
			if (action !== 'read')
				return [`${node} got ENOENT for ${action} ${number}, in a directory that exists`];
			return before < READS_UNTIL_COPIED ? [] : [`${node} found no register of ${key} after ${before} reads`];
		});
	});

/**
 * Returns a description of each violation; empty if there is none.
 * @param histories Each node's operations, in program order.
 * @param tree The final content of the filesystem.
 */
export const violations = (histories: Histories, tree: Tree): readonly string[] => [
	...wrongReads(histories),
	...wrongAbsences(histories),
	...wrongRegisters(histories, tree),
	...leftNames(histories, tree),
	...wrongClaims(histories, tree),
	...wrongLogs(histories, tree),
	...wrongFiles(histories, tree),
];
