/** Observes ports, names, routes and the firewall from this machine, and serves other nodes' reachability requests. */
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

/** Long enough for two retransmissions of a lost SYN. */
const CONNECT_TIMEOUT_MS = 4000;
const NAME_TIMEOUT_MS = 8000;

/**
 * Resolves a name through NSS, as other programs on this machine do. Never rejects.
 * @returns The IP addresses; if there are none, `problem` gives the reason.
 */
export const resolveName = async (
	name: string,
): Promise<{readonly addresses: readonly string[]; readonly problem: string}> => {
	if (isIP(name) !== 0) return {addresses: [name], problem: ''};
	try {
		const {stdout} = await ask('getent', ['ahosts', name], NAME_TIMEOUT_MS);
		const addresses = [...new Set(stdout.split('\n').map(line => line.split(/\s/, 1)[0]!))].filter(
			address => isIP(address) !== 0,
		);
		return {addresses, problem: addresses.length === 0 ? 'name not found' : ''};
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
			done('silent', `no response from ${name}:${port} within ${CONNECT_TIMEOUT_MS / 1000} s`);
		// The event loop may have stalled, so pending socket events are handled before the timeout.
		const timer = setTimeout(() => setImmediate(late), CONNECT_TIMEOUT_MS);
		socket.once('connect', () => done('open', ''));
		socket.once('error', error => {
			const code = 'code' in error ? String(error.code) : '';
			done(RESULT_OF[code] ?? 'failed', error.message || code);
		});
	});

/**
 * Connects to each port of a node. Names are resolved first, so that slow DNS is not mistaken for a blocked port.
 * Never rejects.
 * @param names The names or addresses of one node.
 * @returns One result per port: `open` if any address accepts the connection, otherwise the result for the first
 *   address.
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
			const none: PortSeen = {port, result: 'unresolved', problem: 'the node has no address'};
			return all.find(({result}) => result === 'open') ?? all[0] ?? none;
		}),
	);
};

/** Extracts the ports that listen on a non-loopback address from the output of `ss -Hltn`. Pure. */
export const listeningPorts = (text: string): readonly number[] =>
	text.split('\n').flatMap(line => {
		const [, address, port] = /^LISTEN\s+\d+\s+\d+\s+(\S+):(\d+)\s/.exec(line) ?? [];
		return address === undefined || /^(127\.|\[::1\]|\[::ffff:127\.)/.test(address) ? [] : [Number(port)];
	});

/**
 * Lists the TCP ports that listen on a non-loopback address, regardless of any firewall.
 * @throws Error if ss(8) fails.
 */
export const seeListening = async (): Promise<readonly number[]> => {
	const {exitCode, stdout, stderr} = await ask('ss', ['-Hltn']);
	if (exitCode !== 0) throw new Error(stderr.trim());
	return listeningPorts(stdout);
};

/**
 * Finds a foreign process that listens on one of this node's ports.
 * @param expected Matches the name of the process that should listen. Any user can choose that name, so it counts only
 *   for root.
 * @returns One entry, or none if the port is free or the expected process listens.
 */
export const findOccupant = (port: number, own: RegExp): readonly OccupiedPort[] => {
	const listeners = findListeners(port);
	// A socket that root owns but no process holds was probably closed during the search.
	if (listeners.some(({uid, pid, command}) => uid === 0 && (pid === undefined || own.test(command))))
		return [];
	return listeners.slice(0, 1).map(({pid, description}) => ({port, pid, description}));
};

const BLOCKING = /^(blackhole|prohibit|unreachable) \S+/;

/** Finds blackhole, prohibit and unreachable routes that match the nodes' IP addresses. */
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

/** Parses the output of `ip -o route get ADDRESS`; undefined if it has no device or source address. */
const parseWay = (text: string): WayOut | undefined => {
	const [, device, address] = /\bdev (\S+)(?: .*)? src (\S+)/.exec(text) ?? [];
	return device === undefined || address === undefined ? undefined : {device, address};
};

/** Returns the route to the first routable address; null if there is none. */
export const wayTo = async (addresses: readonly string[]): Promise<WayOut | null> => {
	for (const address of addresses) {
		const {exitCode, stdout} = await ask('ip', ['-o', 'route', 'get', address]);
		const way = exitCode === 0 ? parseWay(stdout) : undefined;
		if (way !== undefined) return way;
	}
	return null;
};

/** Returns a command's output; undefined if the command is missing, fails or times out. */
const outputOf = async (program: string, args: readonly string[]): Promise<string | undefined> => {
	try {
		const {exitCode, stdout} = await ask(program, args);
		return exitCode === 0 ? stdout : undefined;
	} catch {
		return undefined;
	}
};

/** Extracts the input chains, such as `inet filter input`, from the output of `nft list chains`. Pure. */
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

/** Detects the active firewall. Never rejects. */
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

/** How many addresses of the requesting node are tried. */
const MAX_ADDRESSES = 4;
/** How many member names are resolved per request. */
const MAX_NAMES = 32;

interface KnownMembers {
	members(): readonly Member[];
	/** Returns a node's addresses in order of preference. */
	addressesOf(node: NodeUuid): readonly string[];
}

/**
 * Serves a reachability request. Connects only to known addresses of the requesting node, so it cannot be used to scan
 * other hosts.
 */
const answerReach = async ({from, ports}: ReachRequest, known: KnownMembers): Promise<ReachAnswer> => {
	const addresses = known.addressesOf(from);
	if (addresses.length === 0)
		throw new HekafsError('HEKAFS_REFUSED', `${from} is not a known member on this node`, {
			remedy: 'List the peers with `gluster pool list`.',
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

/** Adds the `reach` handler to the peer request handlers. */
export const withReach = (peers: Omit<PeerRequests, 'reach'>, known: KnownMembers): PeerRequests => ({
	locks: async (request, context) => peers.locks(request, context),
	announce: async (request, context) => peers.announce(request, context),
	switching: async (request, context) => peers.switching(request, context),
	change: async (request, context) => peers.change(request, context),
	adopt: async (request, context) => peers.adopt(request, context),
	reach: async request => answerReach(request, known),
});
