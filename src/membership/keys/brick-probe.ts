/** Checks whether a config server's brick is listening at an address, and whether it is the right brick. */
import {type NodeUuid} from '../ids.ts';
import {type Credentials} from './key-store.ts';
import {connectTls, type Endpoint} from './tls-client.ts';
import {startConnectTimer} from '../../system/util/wait.ts';

/**
 * Makes a TLS handshake with a brick and checks that it presents the server's key.
 * @param timeoutMs For name resolution, TCP connection and TLS handshake together; see `startConnectTimer`.
 * @returns The IP address that accepted the connection, and whether the handshake has completed in time, which it does
 *   not if the brick hangs or is under load. Undefined if nothing accepts the connection, or if the listener does not
 *   hold the server's key. Never rejects.
 */
export const probeBrick = async (
	endpoint: Endpoint,
	server: NodeUuid,
	{credentials, self}: {readonly credentials: Credentials; readonly self: NodeUuid},
	timeoutMs: number,
): Promise<{readonly ip: string; readonly isHandshakeComplete: boolean} | undefined> => {
	const timeout = new AbortController();
	const cancelTimer = startConnectTimer(timeoutMs, () => timeout.abort());
	let ip: string | undefined;
	try {
		using connection = await connectTls(endpoint, credentials.key, timeout.signal, {
			onConnect: connected => (ip = connected),
		});
		const {fingerprint} = connection;
		const owner =
			fingerprint === credentials.key.fingerprint ? self : credentials.keyring.findOwner(fingerprint);
		return owner === server ? {ip: connection.ip, isHandshakeComplete: true} : undefined;
	} catch {
		return timeout.signal.aborted && ip !== undefined ? {ip, isHandshakeComplete: false} : undefined;
	} finally {
		cancelTimer();
	}
};
