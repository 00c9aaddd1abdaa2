/** Requests other nodes' status reports over mutual TLS, and synchronizes the keyring with them when the two replicas differ. */
import {abortWith} from '../system/util/abort-with.ts';
import {type Credentials} from '../membership/keys/key-store.ts';
import {type ConnectionPool} from '../membership/keys/connection-pool.ts';
import {syncKeyring, type SyncReply} from '../membership/keys/keyring-sync.ts';
import {connectTls, isNotTls, type TlsConnection} from '../membership/keys/tls-client.ts';
import {formatHostPort} from '../membership/address.ts';
import {type NodeUuid} from '../membership/ids.ts';
import {type PeerAnswer} from '../membership/peer-answer.ts';
import {MAX_REPORT_BYTES, parseReport, type StatusReport} from '../membership/report.ts';
import {monotonicMs} from '../system/util/steady-clock.ts';
import {realClock} from '../system/util/wait.ts';

export const PEER_STATUS_PATH = '/v1/peer/status';

/** Returns the most specific message of an error. `fetch failed` says nothing, but its cause does. */
export const innermostMessage = (error: unknown): string => {
	if (!(error instanceof Error)) return String(error);
	const {cause} = error;
	// A name with several addresses yields one error per address; report the last.
	const inner = cause instanceof AggregateError ? (cause.errors as readonly unknown[]).at(-1) : cause;
	return inner instanceof Error ? inner.message : error.message;
};

/** Default timeout for one member, shared by all of its addresses. */
export const POLL_TIMEOUT_MS = 2000;

export interface PeerPollOptions {
	readonly credentials: Credentials;
	/** Default: a new connection for each request. */
	readonly pool?: ConnectionPool | undefined;
	readonly timeoutMs?: number | undefined;
	readonly signal: AbortSignal;
}

export interface PollTarget {
	readonly uuid: NodeUuid;
	/** Tried in order, each with an equal share of the remaining time. */
	readonly addresses: readonly string[];
	/** Port of its hekafsd. */
	readonly port: number;
}

/**
 * @returns Undefined if the peer rejects this node's key.
 * @throws Error for any other response that is not a report.
 */
const requestReport = async (connection: TlsConnection): Promise<StatusReport | undefined> => {
	const {status, body} = await connection.post(PEER_STATUS_PATH, {}, MAX_REPORT_BYTES);
	if (status === 401) return undefined;
	if (status !== 200) throw new Error(`unexpected HTTP status ${status}`);
	const read = parseReport(body);
	if (read.kind === 'invalid') throw new Error(`not a status report: ${read.problem}`);
	return read.report;
};

/** Requests a report at one address. A report is returned only if it came from a valid key of that node. Never rejects. */
export const pollAddress = async (
	peer: {readonly uuid: NodeUuid; readonly address: string; readonly port: number},
	{credentials, pool, timeoutMs = POLL_TIMEOUT_MS, signal}: PeerPollOptions,
): Promise<PeerAnswer> => {
	const {uuid, address, port} = peer;
	const endpoint = formatHostPort(address, port);
	const invalid = (problem: string, other?: NodeUuid): PeerAnswer => ({
		kind: 'invalid',
		problem: `${endpoint}: ${problem}`,
		address,
		...(other && {other}),
	});
	const abortController = new AbortController();
	const unlink = abortWith(signal, abortController);
	let timedOut = false as boolean;
	const cancelTimer = realClock.after(timeoutMs, () => {
		timedOut = true;
		abortController.abort();
	});
	/** The error of the last status request, as opposed to that of a connection. */
	let requestError: unknown;
	const send = async <T>(request: (connection: TlsConnection) => Promise<T>): Promise<T> => {
		if (pool !== undefined) return pool.use(peer, abortController.signal, request);
		using connection = await connectTls(peer, credentials.key, abortController.signal);
		return await request(connection);
	};
	const sync = async (records: 'all' | 'chain'): Promise<SyncReply> =>
		send(async connection => syncKeyring(connection, credentials, records));
	/** @returns The reply to a keyring sync if the peer's key is unknown; undefined if the peer rejects this node's key. */
	const attempt = async (connection: TlsConnection): Promise<PeerAnswer | SyncReply | undefined> => {
		const owner = credentials.keyring.findOwner(connection.fingerprint);
		if (owner === undefined) return syncKeyring(connection, credentials, 'chain');
		if (owner !== uuid) return invalid(`expected node ${uuid}, but the key belongs to node ${owner}`, owner);
		const sentMs = monotonicMs();
		const report = await requestReport(connection).catch((error: unknown) => {
			requestError = error;
			throw error;
		});
		if (report === undefined) return undefined;
		if (report.node.uuid !== uuid)
			return invalid(`expected node ${uuid}, but the report is from node ${report.node.uuid}`);
		// The peer has read its clock during the request, and has rounded it down.
		const [atMs, peerMs] = [monotonicMs(), Date.parse(report.time)];
		const agreedForMs = report.history?.clock.agreedForMs;
		// Erring towards the peer prevents two servers from each preferring its own clock.
		const agreedSinceMs = agreedForMs == null ? undefined : sentMs - agreedForMs - 1;
		const clock = {minMs: peerMs - atMs, maxMs: peerMs + 1 - sentMs, atMs, agreedSinceMs};
		return {kind: 'report', report, address, clock};
	};
	try {
		let answer = await send(attempt);
		if (answer === undefined || 'records' in answer) {
			// One of the two keyrings may be stale.
			const {records, has} = answer ?? (await sync('chain'));
			answer = records.length > 0 ? await send(attempt) : undefined;
			if (answer === undefined || 'records' in answer)
				return {
					kind: 'untrusted',
					problem: `${endpoint}: the node is not in the same cluster as this node`,
					has,
				};
		}
		if (answer.kind === 'report' && answer.report.keyring !== credentials.keyring.digest)
			await sync('all').catch(() => undefined);
		return answer;
	} catch (error) {
		if (isNotTls(error))
			return {
				kind: 'untrusted',
				problem: `${endpoint}: the peer does not use TLS, so another program has its port`,
			};
		const problem = timedOut ? `no complete response within ${timeoutMs} ms` : innermostMessage(error);
		return error === requestError && !timedOut
			? invalid(problem)
			: {kind: 'silent', problem: `${endpoint}: ${problem}`};
	} finally {
		cancelTimer();
		unlink();
	}
};

/**
 * Polls a member at each of its addresses until one returns a report. Never rejects.
 * @returns The report; otherwise the first other response; otherwise `silent`.
 */
export const pollPeer = async (peer: PollTarget, options: PeerPollOptions): Promise<PeerAnswer> => {
	const {uuid, addresses, port} = peer;
	const deadline = realClock.now() + (options.timeoutMs ?? POLL_TIMEOUT_MS);
	let best: PeerAnswer = {kind: 'silent', problem: 'no address is known'};
	for (const [i, address] of addresses.entries()) {
		const remainingMs = deadline - realClock.now();
		if (remainingMs < 1 || options.signal.aborted) break;
		const timeoutMs = Math.ceil(remainingMs / (addresses.length - i));
		const answer = await pollAddress({uuid, address, port}, {...options, timeoutMs});
		if (answer.kind === 'report') return answer;
		if (best.kind === 'silent') best = answer;
	}
	return best;
};
