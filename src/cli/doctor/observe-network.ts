/** Observes this machine's side of the network: names, routes, the firewall and the listening ports. */
import {isIPv4, isIPv6} from 'node:net';
import {hostname, networkInterfaces} from 'node:os';
import {detectFirewall, resolveName} from '../../cluster/api/reach.ts';
import {listLocalAddresses} from '../../cluster/identity/record.ts';
import {type DaemonConfig} from '../../daemon/settings/config.ts';
import {readAddressFamily} from '../../gluster/address-family.ts';
import {preferIpv4} from '../../membership/address.ts';
import {
	findListeners,
	isIpv4Endpoint,
	listTcpSockets,
	parseEndpointAddress,
	parseEndpointPort,
} from '../../system/posix/tcp-sockets.ts';
import {runDiagnosticCommand} from '../../system/subprocess/command.ts';
import {runProbe} from './attempt.ts';
import {type NetworkObservation} from './observations.ts';
import {GLUSTERD_PORT, type KnownNode} from './observe-members.ts';

/**
 * Finds a foreign process that listens on one of this node's ports.
 * @param expected Matches the name of the process that should listen. Any user can choose that name, so it counts only
 *   for root.
 * @returns One entry, or none if the port is free or the expected process listens.
 */
const findOccupant = (port: number, expected: RegExp): NetworkObservation['occupiedPorts'] => {
	const listeners = findListeners(port);
	// A socket that root owns but no process holds was probably closed during the search.
	if (listeners.some(({uid, pid, command}) => uid === 0 && (pid === undefined || expected.test(command))))
		return [];
	return listeners.slice(0, 1).map(({description}) => ({port, description}));
};

/** Returns the source address towards an IP address, or else the blackhole, prohibit and unreachable routes that match. */
const lookUpRoute = async (
	ip: string,
): Promise<{readonly source?: string | undefined; readonly blocking: readonly string[]}> => {
	const lookup = await runDiagnosticCommand('ip', ['-o', 'route', 'get', ip]);
	if (lookup.exitCode === 0) return {source: /\bsrc (\S+)/.exec(lookup.stdout)?.[1], blocking: []};
	const {stdout} = await runDiagnosticCommand('ip', [
		isIPv6(ip) ? '-6' : '-4',
		'-o',
		'route',
		'show',
		'match',
		ip,
	]);
	// `ip route del` takes the family from the prefix.
	const routes = isIPv6(ip) ? stdout.replaceAll(' default ', ' ::/0 ') : stdout;
	return {blocking: routes.match(/^(blackhole|prohibit|unreachable) \S+/gm) ?? []};
};

/** @param brickPort Undefined unless this node is a config server. */
export const observeNetwork = async (
	{address, listen}: Pick<DaemonConfig, 'address' | 'listen'>,
	brickPort: number | undefined,
	members: readonly KnownNode[],
): Promise<NetworkObservation> => {
	const named = members.map(({uuid, addresses: [name = '']}) => ({node: uuid, name}));
	const names = await Promise.all(
		[{node: null, name: address ?? hostname()}, ...named].map(async each => ({
			...each,
			...(await resolveName(each.name)),
		})),
	);
	const routes = await runProbe('routes', async () =>
		Promise.all(
			names.flatMap(({node, addresses}) =>
				node === null ? [] : preferIpv4(addresses).map(async ip => ({node, ...(await lookUpRoute(ip))})),
			),
		),
	);
	const endpoints = listTcpSockets().flatMap(({state, local}) => (state === 'listening' ? [local] : []));
	const listensOnlyOnIpv4 = (port: number): boolean => {
		const listeners = endpoints.filter(endpoint => parseEndpointPort(endpoint) === port);
		return listeners.length > 0 && listeners.every(isIpv4Endpoint);
	};
	const ipv4Only = [
		['listen', isIPv4(listen.host)],
		['glusterd.vol', readAddressFamily() === 'inet'],
		['glusterd', listensOnlyOnIpv4(GLUSTERD_PORT)],
		['hekafsd', listensOnlyOnIpv4(listen.port)],
	] as const;
	return {
		localAddress:
			routes.value?.find(({source}) => source)?.source ?? preferIpv4(listLocalAddresses())[0] ?? '127.0.1.1',
		localAddresses: Object.values(networkInterfaces()).flatMap((list = []) =>
			list.filter(({internal}) => !internal).map(each => each.address),
		),
		firewall: await detectFirewall(),
		names,
		routes:
			routes.value === undefined
				? routes
				: {value: routes.value.flatMap(({node, blocking}) => blocking.map(route => ({node, route})))},
		listening: endpoints
			.filter(each => !/^(127\.|::1$)/.test(parseEndpointAddress(each)))
			.map(parseEndpointPort),
		ipv4Only: ipv4Only.flatMap(([cause, applies]) => (applies ? [cause] : [])),
		occupiedPorts: [
			...findOccupant(listen.port, /^hekafsd/),
			...(brickPort === undefined ? [] : findOccupant(brickPort, /^glusterfsd$/)),
		],
	};
};
