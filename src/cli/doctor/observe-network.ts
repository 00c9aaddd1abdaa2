/** Observes the listening ports and the routes of this machine. */
import {isIPv4, isIPv6} from 'node:net';
import {type NodeUuid} from '../../membership/ids.ts';
import {
	findListeners,
	isIpv4Endpoint,
	listTcpSockets,
	parseEndpointPort,
} from '../../system/posix/tcp-sockets.ts';
import {
	type OccupiedPort,
	type BlockingRoute,
	type OutboundRoute,
	type Observations,
} from './observations.ts';
import {runDiagnosticCommand} from '../../system/subprocess/command.ts';
import {readAddressFamily} from '../../gluster/address-family.ts';
import {type ListenAddress} from '../../daemon/settings/config-values.ts';
import {GLUSTERD_PORT} from './observe-members.ts';

/** Extracts the ports that listen on a non-loopback address from the output of `ss -Hltn`. Pure. */
export const parseListeningPorts = (text: string): readonly number[] =>
	text.split('\n').flatMap(line => {
		const [, address, port] = /^LISTEN\s+\d+\s+\d+\s+(\S+):(\d+)\s/.exec(line) ?? [];
		return address === undefined || /^(127\.|\[::1\]|\[::ffff:127\.)/.test(address) ? [] : [Number(port)];
	});

/**
 * Lists the TCP ports that listen on a non-loopback address, regardless of any firewall.
 * @throws Error if ss(8) fails.
 */
export const observeListeningPorts = async (): Promise<readonly number[]> => {
	const {exitCode, stdout, stderr} = await runDiagnosticCommand('ss', ['-Hltn']);
	if (exitCode !== 0) throw new Error(stderr.trim());
	return parseListeningPorts(stdout);
};

/**
 * Finds a foreign process that listens on one of this node's ports.
 * @param expected Matches the name of the process that should listen. Any user can choose that name, so it counts only
 *   for root.
 * @returns One entry, or none if the port is free or the expected process listens.
 */
export const findOccupant = (port: number, expected: RegExp): readonly OccupiedPort[] => {
	const listeners = findListeners(port);
	// A socket that root owns but no process holds was probably closed during the search.
	if (listeners.some(({uid, pid, command}) => uid === 0 && (pid === undefined || expected.test(command))))
		return [];
	return listeners.slice(0, 1).map(({description}) => ({port, description}));
};

const listensOnlyOnIpv4 = (port: number): boolean => {
	const listeners = listTcpSockets().filter(
		({state, local}) => state === 'listening' && parseEndpointPort(local) === port,
	);
	return listeners.length > 0 && listeners.every(({local}) => isIpv4Endpoint(local));
};

/** Lists what keeps this node from accepting IPv6 connections. */
export const findIpv4Only = ({host, port}: ListenAddress): NonNullable<Observations['ipv4Only']> =>
	(
		[
			['listen', isIPv4(host)],
			['glusterd.vol', readAddressFamily() === 'inet'],
			['glusterd', listensOnlyOnIpv4(GLUSTERD_PORT)],
			['hekafsd', listensOnlyOnIpv4(port)],
		] as const
	).flatMap(([cause, applies]) => (applies ? [cause] : []));

const BLOCKING = /^(blackhole|prohibit|unreachable) \S+/;

/** Finds blackhole, prohibit and unreachable routes that match the nodes' IP addresses. */
export const findBlockingRoutes = async (
	targets: ReadonlyArray<readonly [NodeUuid, string]>,
): Promise<readonly BlockingRoute[]> => {
	const routes = await Promise.all(
		targets.map(async ([node, address]): Promise<readonly BlockingRoute[]> => {
			const lookup = await runDiagnosticCommand('ip', ['route', 'get', address]);
			if (lookup.exitCode === 0) return [];
			const family = isIPv6(address) ? '-6' : '-4';
			const {stdout} = await runDiagnosticCommand('ip', [family, '-o', 'route', 'show', 'match', address]);
			// `ip route del` takes the family from the prefix.
			const lines = (isIPv6(address) ? stdout.replaceAll(' default ', ' ::/0 ') : stdout)
				.split('\n')
				.map(line => BLOCKING.exec(line)?.[0]);
			return lines.filter(route => route !== undefined).map(route => ({node, route}));
		}),
	);
	return routes.flat();
};

/** Parses the output of `ip -o route get ADDRESS`; undefined if it has no device or source address. */
const parseRoute = (text: string): OutboundRoute | undefined => {
	const [, device, address] = /\bdev (\S+)(?: .*)? src (\S+)/.exec(text) ?? [];
	return device === undefined || address === undefined ? undefined : {device, address};
};

/** Returns the route to the first routable address; null if there is none. */
export const findOutboundRoute = async (addresses: readonly string[]): Promise<OutboundRoute | null> => {
	for (const address of addresses) {
		const {exitCode, stdout} = await runDiagnosticCommand('ip', ['-o', 'route', 'get', address]);
		const route = exitCode === 0 ? parseRoute(stdout) : undefined;
		if (route !== undefined) return route;
	}
	return null;
};
