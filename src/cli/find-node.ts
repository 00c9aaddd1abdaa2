/** Finds a node by UUID, the beginning of a UUID, name or address. */
import {lookup} from 'node:dns/promises';
import {isIP} from 'node:net';
import {HekafsError} from '../errors.ts';
import {type NodeUuid} from '../membership/ids.ts';
import {type StatusReport} from '../membership/report.ts';

/** Shorter texts count as names: `a` or `10` could begin many UUIDs. */
const MIN_PREFIX = 4;

type KnownNodes = Pick<StatusReport, 'node' | 'servers' | 'set' | 'members'>;

/** Every node that the report names, with all names and addresses known for it. */
const nodesOf = (report: KnownNodes): ReadonlyMap<NodeUuid, ReadonlySet<string>> => {
	const nodes = new Map<NodeUuid, Set<string>>();
	const add = (uuid: NodeUuid, ...names: readonly string[]): void => {
		const known = nodes.get(uuid) ?? new Set();
		for (const name of names) known.add(name.toLowerCase());
		nodes.set(uuid, known);
	};
	add(report.node.uuid, report.node.hostname);
	for (const {uuid, address} of [...report.servers, ...(report.set?.servers ?? [])]) add(uuid, address);
	for (const {uuid, addresses} of report.members) add(uuid, ...addresses);
	return nodes;
};

/** Every word by which `resolveNode` knows a node: UUIDs first, then names and addresses, each once. */
export const nodeNames = (report: KnownNodes): readonly string[] => {
	const nodes = nodesOf(report);
	return [...new Set([...nodes.keys(), ...[...nodes.values()].flatMap(names => [...names].sort())])];
};

const listed = (nodes: ReadonlyMap<NodeUuid, ReadonlySet<string>>, uuids: Iterable<NodeUuid>): string =>
	[...uuids]
		.sort()
		.map(uuid => `${uuid} (${[...nodes.get(uuid)!].join(', ')})`)
		.join('; ');

/**
 * @param text what the person typed
 * @throws HekafsError HEKAFS_USAGE when no node or several match; the message or remedy lists them
 */
export const resolveNode = (text: string, report: KnownNodes): NodeUuid => {
	const nodes = nodesOf(report);
	const wanted = text.toLowerCase();
	const matching = (test: (uuid: NodeUuid, names: ReadonlySet<string>) => boolean): NodeUuid[] =>
		[...nodes].filter(([uuid, names]) => test(uuid, names)).map(([uuid]) => uuid);
	// The most certain kind of match decides: a whole UUID, then a whole name, then the beginning of a UUID.
	const found = [
		matching(uuid => uuid === wanted),
		matching((_uuid, names) => names.has(wanted)),
		matching(uuid => wanted.length >= MIN_PREFIX && uuid.startsWith(wanted)),
	].find(list => list.length > 0);
	if (found === undefined)
		throw new HekafsError('HEKAFS_USAGE', `no node of this cluster is called '${text}'`, {
			remedy: `Known are: ${listed(nodes, nodes.keys())}`,
		});
	if (found.length > 1)
		throw new HekafsError('HEKAFS_USAGE', `'${text}' can mean ${found.length} nodes`, {
			remedy: `Give the whole UUID of one of: ${listed(nodes, found)}`,
		});
	return found[0]!;
};

/** As `resolveNode`, but also finds a node by an IP address to which its name resolves. */
export const findNode = async (text: string, report: KnownNodes): Promise<NodeUuid> => {
	if (isIP(text) === 0 || nodeNames(report).includes(text)) return resolveNode(text, report);
	const names = [
		...report.members.flatMap(({addresses}) => addresses),
		...report.servers.map(s => s.address),
	];
	for (const name of new Set(names)) {
		const found = await lookup(name, {all: true}).catch(() => []);
		if (found.some(({address}) => address === text)) return resolveNode(name, report);
	}
	return resolveNode(text, report);
};
