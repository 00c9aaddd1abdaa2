/** Checks whether a config server's brick is listening at an address, and whether it is the right brick. */
import {type NodeUuid} from '../ids.ts';
import {type Credentials} from './key-store.ts';
import {connectTls, type Endpoint} from './tls-client.ts';
import {startInterval, unrefClock} from '../../system/util/wait.ts';

/**
 * The timeout is counted in ticks, because a timer that expires while this process is blocked or not scheduled would
 * fire before a completed connection is seen. Name resolution and the connection each need a turn of the event loop.
 */
const TICKS = 5;

/**
 * Makes a TLS handshake with a brick and checks that it presents the server's key.
 * @param timeoutMs For name resolution, TCP connection and TLS handshake together. A delay of this process extends it.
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
	const timeout = new AbortController();
	let ticks = 0;
	const timer = startInterval(unrefClock, Math.max(1, Math.ceil(timeoutMs / TICKS)), () => {
		if (++ticks === TICKS) timeout.abort();
	});
	let ip: string | undefined;
	try {
		using connection = await connectTls(endpoint, credentials.key, timeout.signal, {
			onConnect: connected => (ip = connected),
		});
		const {fingerprint} = connection;
		const owner =
			fingerprint === credentials.key.fingerprint ? self : credentials.keyring.findOwner(fingerprint);
		return owner === server ? ip : undefined;
	} catch {
		return timeout.signal.aborted ? ip : undefined;
	} finally {
		timer.stop();
	}
};
