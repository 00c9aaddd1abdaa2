/** Reuses TLS connections between members, because a handshake costs both sides more CPU time than a status request. */
import {lookup} from 'node:dns/promises';
import {type Socket} from 'node:net';
import {type TLSSocket} from 'node:tls';
import {hasErrorCode} from '../../system/posix/errno.ts';
import {LOOKUP_TIMEOUT_MS} from '../../system/util/resolve-name.ts';
import {unrefClock, withTimeout} from '../../system/util/wait.ts';
import {formatHostPort} from '../address.ts';
import {type Fingerprint} from '../keyring.ts';
import {type Credentials} from './key-store.ts';
import {connectTls, type Endpoint, type TlsConnection, wrapTlsSocket} from './tls-client.ts';

/** Less than the server's idle timeout, and more than the 45 s in which an idle node polls each of three servers. */
const IDLE_TIMEOUT_MS = 60_000;
/** Per endpoint. A long poll occupies its connection, and other requests run beside it. */
const IDLE_MAX = 4;

/**
 * Closes an idle connection as soon as one of the keys is not valid in the keyring, which may be at once.
 * @returns A function that stops watching.
 */
export const closeOnRevocation = (
	socket: Socket,
	keys: readonly Fingerprint[],
	credentials: Credentials,
): (() => void) => {
	const check = (): void => {
		if (keys.some(key => credentials.keyring.findOwner(key) === undefined)) socket.destroySoon();
	};
	const unsubscribe = socket.destroyed ? undefined : credentials.subscribe?.(check);
	const stop = (): void => {
		unsubscribe?.();
		socket.off('close', stop);
	};
	socket.once('close', stop);
	check();
	return stop;
};

interface IdleConnection {
	readonly socket: TLSSocket;
	/** The key that this node presented. */
	readonly ownKey: Fingerprint;
	readonly peerKey: Fingerprint;
	/** Removes the connection from the pool without closing it. */
	readonly remove: () => void;
}

/** Whether a name still resolves to the address of the socket's peer. Never rejects. */
const resolvesToPeer = async (name: string, socket: Socket): Promise<boolean> => {
	const resolved = lookup(name, {all: true}).catch(() => []);
	const matches = resolved.then(all => all.some(({address}) => address === socket.remoteAddress));
	return withTimeout(matches, LOOKUP_TIMEOUT_MS, () => true);
};

/** Holds idle connections, which do not keep the process alive. */
export class ConnectionPool {
	readonly #credentials: Credentials;
	readonly #idle = new Map<string, IdleConnection[]>();

	constructor(credentials: Credentials) {
		this.#credentials = credentials;
	}

	/**
	 * Runs a request on the endpoint's newest idle connection, or on a new one.
	 * @param request Must be idempotent: it runs again on a new connection if the peer has closed the idle one.
	 * @throws The errors of `connectTls` and of `request`.
	 */
	async use<T>(
		endpoint: Endpoint,
		signal: AbortSignal,
		request: (connection: TlsConnection) => Promise<T>,
	): Promise<T> {
		const name = formatHostPort(endpoint.address, endpoint.port);
		const {key} = this.#credentials;
		const keep = (socket: TLSSocket, peerKey: Fingerprint): void =>
			this.#add(name, {socket, peerKey, ownKey: key.fingerprint});
		const idle = this.#idle.get(name)?.at(-1);
		if (idle !== undefined) {
			const {socket, ownKey, peerKey} = idle;
			idle.remove();
			try {
				using reused = wrapTlsSocket(socket, peerKey, endpoint, signal, keep);
				if (ownKey === key.fingerprint && (await resolvesToPeer(endpoint.address, socket)) && socket.writable)
					return await request(reused);
			} catch (error) {
				// The others have probably failed too, and each would cost a request its timeout.
				for (const other of this.#idle.get(name) ?? []) other.socket.destroy();
				if (!hasErrorCode(error, 'ECONNRESET', 'EPIPE')) throw error;
			}
		}
		using connection = await connectTls(endpoint, key, signal, {keep});
		return await request(connection);
	}

	#add(name: string, connection: Omit<IdleConnection, 'remove'>): void {
		const {socket, ownKey, peerKey} = connection;
		const close = (): void => void socket.destroy();
		const others = this.#idle.get(name) ?? [];
		if (others.length >= IDLE_MAX) {
			close();
			return;
		}
		const stopWatching = closeOnRevocation(socket, [ownKey, peerKey], this.#credentials);
		const cancelTimer = unrefClock.after(IDLE_TIMEOUT_MS, close);
		const remove = (): void => {
			cancelTimer();
			stopWatching();
			socket.ref().off('close', remove).off('data', close);
			const rest = this.#idle.get(name)?.filter(each => each.socket !== socket) ?? [];
			if (rest.length > 0) this.#idle.set(name, rest);
			else this.#idle.delete(name);
		};
		// Data that arrives now would pass for the response to the next request.
		socket.unref().on('close', remove).on('data', close);
		this.#idle.set(name, [...others, {...connection, remove}]);
	}
}
