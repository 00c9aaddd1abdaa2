/** Checks whether a config server's brick is listening at an address, and whether it is the right brick. */
import {type NodeUuid} from '../ids.ts';
import {type Credentials} from './key-store.ts';
import {connectTls, type Endpoint} from './tls-client.ts';
import {abortAfter} from '../../system/util/wait.ts';

/**
 * Makes a TLS handshake with a brick and checks that it presents the server's key.
 * @param timeoutMs For name resolution, TCP connection and TLS handshake together.
 * @returns The IP address that accepted the connection.
 *   Undefined if nothing accepts the connection, or if the listener does not hold the server's key. A listener that
 *   is merely too slow to finish the handshake counts as reachable, because that is how a brick behaves under load.
 *   Never rejects.
 */
export const probeBrick = async (
	endpoint: Endpoint,
	server: NodeUuid,
	{credentials, self}: {readonly credentials: Credentials; readonly self: NodeUuid},
	timeoutMs: number,
): Promise<string | undefined> => {
	const timeout = abortAfter(Math.max(1, Math.ceil(timeoutMs)));
	let ip: string | undefined;
	try {
		using connection = await connectTls(endpoint, credentials.key, timeout, {
			onConnect: connected => (ip = connected),
		});
		const {fingerprint} = connection;
		const owner =
			fingerprint === credentials.key.fingerprint ? self : credentials.keyring.findOwner(fingerprint);
		return owner === server ? ip : undefined;
	} catch {
		return timeout.aborted ? ip : undefined;
	}
};
