/** Opens a holder's TLS connection to a member, directly or through a proxy. */
import {addAbortListener, once} from 'node:events';
import {type Socket} from 'node:net';
import {connect, type TLSSocket} from 'node:tls';
import {lookupName} from '../system/util/resolve-name.ts';
import {startConnectTimer} from '../system/util/wait.ts';
import {type DialTarget} from './proxy.ts';

/** For one IP address. Allows for one lost SYN. */
const CONNECT_TIMEOUT_MS = 2000;

export interface GatewayAddress {
	readonly host: string;
	readonly port: number;
}

interface DialRoute {
	/** The proxy's host and port. */
	readonly proxy?: string;
	/** The socket to the member or the proxy. */
	readonly socket: Socket;
	readonly secured: Promise<TLSSocket>;
}

/** As in other programs, the name in lower case has precedence. */
const readVariable = (name: string): string =>
	[process.env[name], process.env[name.toUpperCase()]].find(Boolean) ?? '';

const chooseRoute = async (target: DialTarget): Promise<() => DialRoute> => {
	const setting = readVariable('https_proxy');
	if (setting !== '') {
		// A follower's memory is limited.
		const {bypassesProxy, openTunnel, parseProxy} = await import('./proxy.ts');
		if (!bypassesProxy(target, readVariable('no_proxy'))) {
			const url = parseProxy(setting);
			return () => ({proxy: url.host, ...openTunnel(url, target)});
		}
	}
	return () => {
		const socket = connect({...target, lookup: lookupName});
		return {socket, secured: once(socket, 'secureConnect').then(() => socket)};
	};
};

/**
 * Connects, and completes the handshake. Only the TCP connection has a timeout here; the lookup has the resolver's.
 * @param signal Ends the attempt, but not the connection that it has returned.
 * @param onResolved Called when the name of the member or proxy has been resolved.
 * @throws The socket's or OpenSSL's error; the signal's reason; each as the cause of an error that names the proxy, if
 *   there is one. As `parseProxy`.
 */
export const dial = async (
	target: DialTarget,
	signal: AbortSignal,
	onResolved: () => void,
): Promise<TLSSocket> => {
	const start = await chooseRoute(target);
	signal.throwIfAborted();
	const {proxy, socket, secured} = start();
	const failure = Promise.withResolvers<never>();
	let cancelTimer = (): void => undefined;
	socket
		.on('error', failure.reject)
		.once('connectionAttempt', onResolved)
		.on('connectionAttempt', () => {
			cancelTimer();
			cancelTimer = startConnectTimer(CONNECT_TIMEOUT_MS, () => failure.reject(new Error('no response')));
		})
		.once('connect', () => cancelTimer());
	using _listener = addAbortListener(signal, () => failure.reject(signal.reason));
	try {
		return (await Promise.race([secured, failure.promise])).setNoDelay();
	} catch (error) {
		socket.destroy();
		// A name with several addresses fails with an AggregateError that has no message.
		const cause: unknown = error instanceof AggregateError ? error.errors.at(-1) : error;
		throw proxy === undefined ? cause : new Error(`through the proxy ${proxy}`, {cause});
	} finally {
		cancelTimer();
	}
};
