/**
 * Looks at the network from this machine: ports, names, routes, the firewall. Also answers other nodes that ask whether this one reaches
 * them.
 */
import {connect, isIP} from 'node:net';
import {HekafsError} from '../errors.ts';
import {type PeerRequests} from '../http/peer-requests.ts';
import {type NodeUuid} from '../membership/ids.ts';
import {
	type Firewall,
	type PortResult,
	type PortSeen,
	type ReachAnswer,
	type ReachRequest,
} from '../membership/reach.ts';
import {type Member} from '../membership/report.ts';
import {findListeners} from '../posix/tcp-sockets.ts';
import {ask, problemOf} from './attempt.ts';
import {type OccupiedPort, type RouteSeen, type WayOut} from './observations.ts';
import {glusterfsVersion} from './observe-machine.ts';

/** A machine in the same network answers within milliseconds; this is more than two repetitions of a lost packet. */
const CONNECT_TIMEOUT_MS = 4000;
const NAME_TIMEOUT_MS = 8000;

/** IP addresses of a name, as this machine's programs resolve it. Never rejects. */
export const resolveName = async (
	name: string,
): Promise<{readonly addresses: readonly string[]; readonly problem: string}> => {
	if (isIP(name) !== 0) return {addresses: [name], problem: ''};
	try {
		const {stdout} = await ask('getent', ['ahosts', name], NAME_TIMEOUT_MS);
		const addresses = [...new Set(stdout.split('\n').map(line => line.split(/\s/, 1)[0]!))].filter(
			address => isIP(address) !== 0,
		);
		return {addresses, problem: addresses.length === 0 ? 'no such name' : ''};
	} catch (error) {
		return {addresses: [], problem: problemOf(error)};
	}
};

const RESULT_OF: Readonly<Partial<Record<string, PortResult>>> = {
	ECONNREFUSED: 'refused',
	ECONNRESET: 'refused',
	ETIMEDOUT: 'silent',
	EHOSTUNREACH: 'silent',
};

/** Connects to an IP address and closes the connection. Never rejects. */
const tryPort = async (name: string, ip: string, port: number): Promise<PortSeen> =>
	await new Promise(resolve => {
		const socket = connect({host: ip, port});
		const done = (result: PortResult, problem: string): void => {
			clearTimeout(timer);
			socket.destroy();
			resolve({port, result, problem});
		};
		const late = (): void =>
			done('silent', `nothing comes back from ${name}:${port} within ${CONNECT_TIMEOUT_MS / 1000} s`);
		// This machine itself may be late, so events that have arrived are handled first.
		const timer = setTimeout(() => setImmediate(late), CONNECT_TIMEOUT_MS);
		socket.once('connect', () => done('open', ''));
		socket.once('error', error => {
			const code = 'code' in error ? String(error.code) : '';
			done(RESULT_OF[code] ?? 'failed', error.message || code);
		});
	});

/**
 * Tries each port at each of the names. The names are resolved first, so that a slow name service is not taken for a silent port.
 * @returns for each port the first address at which it is open, else the result for the first address. Never rejects
 */
export const tryPorts = async (
	names: readonly string[],
	ports: readonly number[],
): Promise<readonly PortSeen[]> => {
	const hosts = await Promise.all(names.map(async name => ({name, ...(await resolveName(name))})));
	return Promise.all(
		ports.map(async (port): Promise<PortSeen> => {
			const all = await Promise.all(
				hosts.map(async ({name, addresses: [ip], problem}): Promise<PortSeen> =>
					ip === undefined
						? {port, result: 'unresolved', problem: `${name}: ${problem}`}
						: tryPort(name, ip, port),
				),
			);
			const none: PortSeen = {port, result: 'unresolved', problem: 'it has no address'};
			return all.find(({result}) => result === 'open') ?? all[0] ?? none;
		}),
	);
};

/** The ports in the output of `ss -Hltn` to which other machines can connect. Pure. */
export const listeningPorts = (text: string): readonly number[] =>
	text.split('\n').flatMap(line => {
		const [, address, port] = /^LISTEN\s+\d+\s+\d+\s+(\S+):(\d+)\s/.exec(line) ?? [];
		return address === undefined || /^(127\.|\[::1\]|\[::ffff:127\.)/.test(address) ? [] : [Number(port)];
	});

/** The ports at which programs of this machine listen, without regard to a firewall. */
export const seeListening = async (): Promise<readonly number[]> => {
	const {exitCode, stdout, stderr} = await ask('ss', ['-Hltn']);
	if (exitCode !== 0) throw new Error(stderr.trim());
	return listeningPorts(stdout);
};

/**
 * Finds another process on one of this node's ports.
 * @param own Matches the name of the process that should listen. Any user can choose that name, so it counts only for root.
 * @returns One entry; none if the port is free or the expected process listens.
 */
export const findOccupant = (port: number, own: RegExp): readonly OccupiedPort[] => {
	const listeners = findListeners(port);
	// A socket of root without a process was most likely closed during the search.
	if (listeners.some(({uid, pid, command}) => uid === 0 && (pid === undefined || own.test(command))))
		return [];
	return listeners.slice(0, 1).map(({pid, description}) => ({port, pid, description}));
};

const BLOCKING = /^(blackhole|prohibit|unreachable) \S+/;

/** Routes that discard packets for these addresses. */
export const blockingRoutes = async (
	targets: ReadonlyArray<readonly [NodeUuid, string]>,
): Promise<readonly RouteSeen[]> => {
	const found = await Promise.all(
		targets.map(async ([node, address]): Promise<readonly RouteSeen[]> => {
			const used = await ask('ip', ['route', 'get', address]);
			if (used.exitCode === 0) return [];
			const {stdout} = await ask('ip', ['-o', 'route', 'show', 'match', address]);
			const lines = stdout.split('\n').map(line => BLOCKING.exec(line)?.[0]);
			return lines.filter(route => route !== undefined).map(route => ({node, route}));
		}),
	);
	return found.flat();
};

/** From `ip -o route get ADDRESS`. @returns undefined when it names no interface and address. Pure. */
const parseWay = (text: string): WayOut | undefined => {
	const [, device, address] = /\bdev (\S+)(?: .*)? src (\S+)/.exec(text) ?? [];
	return device === undefined || address === undefined ? undefined : {device, address};
};

/**
 * The way to the first of these addresses that has one.
 * @returns null when none has
 */
export const wayTo = async (addresses: readonly string[]): Promise<WayOut | null> => {
	for (const address of addresses) {
		const {exitCode, stdout} = await ask('ip', ['-o', 'route', 'get', address]);
		const way = exitCode === 0 ? parseWay(stdout) : undefined;
		if (way !== undefined) return way;
	}
	return null;
};

/** The output of a firewall's program; undefined when it is missing or does not answer. */
const outputOf = async (program: string, args: readonly string[]): Promise<string | undefined> => {
	try {
		const {exitCode, stdout} = await ask(program, args);
		return exitCode === 0 ? stdout : undefined;
	} catch {
		return undefined;
	}
};

/** The chains for incoming packets, from `nft list chains`: `inet filter input`. Pure. */
export const inputChains = (text: string): readonly string[] => {
	const found: string[] = [];
	let table = '';
	let chain = '';
	for (const line of text.split('\n')) {
		table = /^table ((?:ip|ip6|inet) [\w-]+) \{/.exec(line)?.[1] ?? (line.startsWith('table ') ? '' : table);
		chain = /^\s+chain ([\w-]+) \{/.exec(line)?.[1] ?? chain;
		if (table !== '' && /\bhook input\b/.test(line)) found.push(`${table} ${chain}`);
	}
	return found;
};

/** The firewall of this machine. Never rejects. */
export const seeFirewall = async (): Promise<Firewall> => {
	const [firewalld, ufw, nft, iptables] = await Promise.all([
		outputOf('firewall-cmd', ['--state']),
		outputOf('ufw', ['status']),
		outputOf('nft', ['list', 'chains']),
		outputOf('iptables', ['-S', 'INPUT']),
	]);
	if (firewalld !== undefined) return {kind: 'firewalld', chains: []};
	if (ufw?.includes('Status: active') === true) return {kind: 'ufw', chains: []};
	const chains = inputChains(nft ?? '');
	if (chains.length > 0) return {kind: 'nftables', chains};
	if (iptables !== undefined && iptables.trim() !== '-P INPUT ACCEPT') return {kind: 'iptables', chains: []};
	return {kind: 'none', chains: []};
};

/** Of the node that asks. */
const MAX_ADDRESSES = 4;
/** No more names are resolved for one question. */
const MAX_NAMES = 32;

interface KnownMembers {
	members(): readonly Member[];
	/** Where a node may be reached, best first. */
	addressesOf(node: NodeUuid): readonly string[];
}

/** Answers another node's question whether this one reaches it: connects to ports of that node, and of no other. */
const answerReach = async ({from, ports}: ReachRequest, known: KnownMembers): Promise<ReachAnswer> => {
	const addresses = known.addressesOf(from);
	if (addresses.length === 0)
		throw new HekafsError('HEKAFS_REFUSED', `this node knows no member ${from}`, {
			remedy: 'See with: gluster pool list',
		});
	const [seen, glusterfs, firewall, resolved] = await Promise.all([
		tryPorts(addresses.slice(0, MAX_ADDRESSES), ports),
		glusterfsVersion(),
		seeFirewall(),
		Promise.all(
			known
				.members()
				.slice(0, MAX_NAMES)
				.map(async ({uuid, addresses: [name]}) => ({
					uuid,
					address: name === undefined ? undefined : (await resolveName(name)).addresses[0],
				})),
		),
	]);
	return {
		called: addresses[0]!,
		ports: seen,
		glusterfs,
		firewall,
		addresses: resolved.flatMap(({uuid, address}) => (address === undefined ? [] : [{uuid, address}])),
	};
};

/** Adds this answer to those of heal/. */
export const withReach = (peers: Omit<PeerRequests, 'reach'>, known: KnownMembers): PeerRequests => ({
	locks: async (request, context) => peers.locks(request, context),
	announce: async (request, context) => peers.announce(request, context),
	switching: async (request, context) => peers.switching(request, context),
	change: async (request, context) => peers.change(request, context),
	adopt: async (request, context) => peers.adopt(request, context),
	reach: async request => answerReach(request, known),
});
