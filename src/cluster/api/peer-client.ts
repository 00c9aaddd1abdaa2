/** Sends requests to other nodes' hekafsd over mutual TLS. Nothing is sent until the server has presented the expected key. */
import {createWriteStream} from 'node:fs';
import {HekafsError} from '../../system/errors.ts';
import {type BlameCommand, type PeerPort, type ChangeCommand} from '../../heal/ports.ts';
import {type HttpResponse, type SinkOpener, TooLargeError} from '../../system/util/http-exchange.ts';
import {ConnectionPool} from '../../membership/keys/connection-pool.ts';
import {type Credentials} from '../../membership/keys/key-store.ts';
import {syncKeyring, type SyncReply} from '../../membership/keys/keyring-sync.ts';
import {connectTls, type TlsConnection} from '../../membership/keys/tls-client.ts';
import {formatHostPort} from '../../membership/address.ts';
import {type NodeUuid} from '../../membership/ids.ts';
import {type Fingerprint, MAX_KEYRING_BYTES} from '../../membership/keyring.ts';
import {parseReport, type StatusReport} from '../../membership/report.ts';
import {decodeValue} from '../../membership/decode.ts';
import {hasErrorCode} from '../../system/posix/errno.ts';
import {times} from '../../system/times.ts';
import {retry, Timer, unrefClock} from '../../system/util/wait.ts';
import {parseErrorBody} from './responses.ts';
import {
	PEER_MAX_BODY_BYTES,
	type PeerReply,
	type DownloadPath,
	PEER_ENDPOINTS,
	type PeerBody,
	type PeerPath,
} from './peer-endpoints.ts';
import {type PeerEndpoint} from './endpoint.ts';

/** Longer than a brick restart, or a mount and its verification, takes on a loaded machine. */
const REQUEST_TIMEOUT_MS = 40_000;

/**
 * How long a reloading hekafsd may refuse connections (ADR-0080). Retrying is reasonable because these peers have just
 * responded.
 */
const RELOAD_GRACE_MS = 3000;
const RETRY_INTERVAL_MS = 100;

/** A vote waits for a state file write and for a brick to exit. A hung server must not delay the others. */
const VOTE_TIMEOUT_MS = 8000;

/** A server that polls all nodes may have to wait for the current round to end, and then for a hung node. */
const FOR_ALL_TIMEOUT_MS = 2.5 * VOTE_TIMEOUT_MS;

/** Writers may be waiting, and the poll of a server that has just failed delays the next one. */
const REPLICA_TIMEOUT_MS = 1000;

/** A download fails after this long without data. */
const DOWNLOAD_STALL_MS = 60_000;

export interface PeerClientOptions {
	readonly credentials: Credentials;
	/** Returns a node's addresses in order of preference. */
	readonly listAddresses: (peer: NodeUuid) => readonly string[];
	/** The port of hekafsd on all nodes. */
	readonly port: number;
}

interface DownloadOptions {
	/** Created with mode 0600, or truncated. */
	readonly file: string;
	readonly signal: AbortSignal;
	/** Receives the bytes received so far. */
	readonly onProgress?: ((bytes: number) => void) | undefined;
	/** The download fails after this long without progress. */
	readonly stallMs?: number;
}

/** Returns the error for a server that presents an unacceptable key, or undefined to accept it. */
export type KeyCheck = (fingerprint: Fingerprint, endpoint: string) => HekafsError | undefined;

/**
 * Each method tries the node's addresses in order; `timeoutMs` applies to each of them.
 * @throws HekafsError HEKAFS_PEER_UNREACHABLE (no connection, a timeout, or another machine at the address),
 *   HEKAFS_PEER_INVALID (a malformed response), or the peer's own error with its code.
 */
export class PeerClient {
	/** For a caller all of whose requests are safe to repeat: its `sendOnce` is `poll`. */
	readonly pooled: Pick<PeerClient, 'sendOnce'> = {sendOnce: async (...request) => this.poll(...request)};
	readonly #options: PeerClientOptions;
	readonly #pool: ConnectionPool;

	constructor(options: PeerClientOptions) {
		this.#options = options;
		this.#pool = new ConnectionPool(options.credentials);
	}

	/**
	 * POSTs `body` as JSON to a member.
	 * @returns The reply, validated by its schema in PEER_ENDPOINTS.
	 */
	async send<P extends PeerPath>(
		peer: NodeUuid,
		path: P,
		body: PeerBody<P>,
		timeoutMs: number,
	): Promise<PeerReply<P>> {
		return this.sendPinned(peer, this.#keyringCheck(peer), path, body, timeoutMs);
	}

	/** As `send`, but does not retry a refused connection. For requests that are repeated anyway. */
	async sendOnce<P extends PeerPath>(
		peer: NodeUuid,
		path: P,
		body: PeerBody<P>,
		timeoutMs: number,
	): Promise<PeerReply<P>> {
		return this.#withConnection(peer, this.#keyringCheck(peer), timeoutMs, createPost(path, body));
	}

	/** As `sendOnce`, but on a connection that stays open. For frequent requests that are safe to repeat. */
	async poll<P extends PeerPath>(
		peer: NodeUuid,
		path: P,
		body: PeerBody<P>,
		timeoutMs: number,
	): Promise<PeerReply<P>> {
		return this.#withConnection(peer, this.#keyringCheck(peer), timeoutMs, createPost(path, body), {
			pool: this.#pool,
		});
	}

	/** As `send`, but `check` decides on the server's key instead of the keyring. */
	async sendPinned<P extends PeerPath>(
		peer: NodeUuid,
		check: KeyCheck,
		path: P,
		body: PeerBody<P>,
		timeoutMs: number,
	): Promise<PeerReply<P>> {
		return retryWhileRefused(async () =>
			this.#withConnection(peer, check, timeoutMs, createPost(path, body)),
		);
	}

	/**
	 * POSTs `body` as JSON to a member, and stores the response in a file. There is no limit on the total time.
	 * @throws HekafsError HEKAFS_NO_SPACE; the signal's reason. The file may then be incomplete.
	 */
	async download<P extends DownloadPath>(
		peer: NodeUuid,
		path: P,
		body: PeerBody<P>,
		{file, signal, onProgress, stallMs = DOWNLOAD_STALL_MS}: DownloadOptions,
	): Promise<void> {
		await this.#withConnection(
			peer,
			this.#keyringCheck(peer),
			stallMs,
			async (connection, endpoint, extend) => {
				const openSink: SinkOpener = received => {
					let done = 0;
					received.on('data', ({length}: Buffer) => {
						extend();
						onProgress?.((done += length));
					});
					return createWriteStream(file, {mode: 0o600});
				};
				try {
					const response = await connection.post(path, body, PEER_MAX_BODY_BYTES, {openSink});
					if (response.status !== 200) parseReply(response, endpoint);
				} catch (error) {
					if (!hasErrorCode(error, 'ENOSPC', 'EDQUOT')) throw error;
					throw new HekafsError('HEKAFS_NO_SPACE', `no space for ${file}`);
				}
			},
			{signal},
		).finally(() => signal.throwIfAborted());
	}

	/** Like `download`, but into memory, and on a connection that stays open. For frequent requests that change nothing. */
	async fetch<P extends DownloadPath>(
		peer: NodeUuid,
		path: P,
		body: PeerBody<P>,
		{timeoutMs, maxBytes}: {readonly timeoutMs: number; readonly maxBytes: number},
	): Promise<Buffer> {
		const post = async (connection: TlsConnection, endpoint: string): Promise<Buffer> => {
			const response = await connection.post(path, body, maxBytes);
			if (response.status !== 200) parseReply(response, endpoint);
			return response.body;
		};
		return this.#withConnection(peer, this.#keyringCheck(peer), timeoutMs, post, {pool: this.#pool});
	}

	/** Fetches a member's current status report. */
	async fetchReport(peer: NodeUuid): Promise<StatusReport> {
		const read = parseReport(
			Buffer.from(JSON.stringify(await this.send(peer, '/v1/peer/status', {}, VOTE_TIMEOUT_MS))),
		);
		if (read.kind === 'report') return read.report;
		throw new HekafsError(
			'HEKAFS_PEER_INVALID',
			`node ${peer} sent an invalid status report: ${read.problem}`,
		);
	}

	/** Exchanges all keyring records with a member. */
	async syncKeyring(peer: NodeUuid, timeoutMs: number): Promise<SyncReply> {
		return this.#withConnection(peer, this.#keyringCheck(peer), timeoutMs, async connection =>
			syncKeyring(connection, this.#options.credentials, 'all'),
		);
	}

	/** @returns The key that is presented at a node's address, whether or not it is listed. */
	async fingerprintAt(peer: NodeUuid, timeoutMs: number): Promise<Fingerprint> {
		return this.#withConnection(
			peer,
			() => undefined,
			timeoutMs,
			async ({fingerprint}) => Promise.resolve(fingerprint),
		);
	}

	#keyringCheck(peer: NodeUuid): KeyCheck {
		return (fingerprint, endpoint) =>
			this.#options.credentials.keyring.findOwner(fingerprint) === peer
				? undefined
				: new HekafsError(
						'HEKAFS_PEER_UNREACHABLE',
						`${endpoint} does not hold a valid key of node ${peer}`,
						{
							remedy:
								'Check that the name resolves to the right machine, and that the node has joined: hfs_config members',
						},
					);
	}

	/** @param use Can call `extend` to restart the timeout. */
	async #withConnection<T>(
		peer: NodeUuid,
		check: KeyCheck,
		timeoutMs: number,
		use: (connection: TlsConnection, endpoint: string, extend: () => void) => Promise<T>,
		{signal, pool}: {readonly signal?: AbortSignal; readonly pool?: ConnectionPool} = {},
	): Promise<T> {
		const {credentials, listAddresses, port} = this.#options;
		let lastError = new HekafsError('HEKAFS_PEER_UNREACHABLE', `no address of node ${peer} is known`, {
			remedy: 'Check the peer list with: gluster pool list',
		});
		for (const address of listAddresses(peer)) {
			const endpoint = formatHostPort(address, port);
			const expiry = new AbortController();
			const timer = new Timer(unrefClock, timeoutMs, () => expiry.abort());
			const deadline = signal === undefined ? expiry.signal : AbortSignal.any([expiry.signal, signal]);
			const attempt = async (connection: TlsConnection): Promise<HekafsError | {result: T}> =>
				check(connection.fingerprint, endpoint) ?? {
					result: await use(connection, endpoint, () => timer.restart()),
				};
			try {
				using connection = pool ? undefined : await connectTls({address, port}, credentials.key, deadline);
				const outcome = await (connection
					? attempt(connection)
					: pool!.use({address, port}, deadline, attempt));
				if ('result' in outcome) return outcome.result;
				lastError = outcome;
			} catch (error) {
				if (error instanceof HekafsError) throw error;
				if (error instanceof TooLargeError)
					throw new HekafsError('HEKAFS_PEER_INVALID', `${endpoint} sent an oversized response`, {
						cause: error,
					});
				const problem = deadline.aborted
					? `did not respond within ${Math.round(timeoutMs)} ms`
					: 'is unreachable';
				lastError = new HekafsError('HEKAFS_PEER_UNREACHABLE', `${endpoint} ${problem}`, {
					...(deadline.aborted ? {} : {cause: error}),
					remedy: `Check that hekafsd runs there and that port ${port}/tcp is open between the nodes.`,
				});
			}
		}
		throw lastError;
	}
}

/**
 * Builds the port through which a reconfiguration sends its requests.
 * @param self The sending node.
 */
export const createPeerPort = (
	client: Pick<PeerClient, 'send' | 'sendOnce' | 'poll'>,
	self: NodeUuid,
): PeerPort => {
	const reason = `node ${self} changes the server set`;
	return {
		post: async (peer, {kind, ...request}) => {
			const locksMs = request.forAll === true ? FOR_ALL_TIMEOUT_MS : VOTE_TIMEOUT_MS;
			const timeoutMs = kind === 'locks' ? locksMs : REQUEST_TIMEOUT_MS;
			const reply = await client.send(peer, `/v1/peer/${kind}`, {...request, reason}, timeoutMs);
			return 'defers' in reply && reply.defers === true ? {defers: true} : {};
		},
		request: async (peer, change, question) => {
			const timeoutMs = isVote(question.kind) ? VOTE_TIMEOUT_MS : REQUEST_TIMEOUT_MS;
			const reply = await client.send(peer, '/v1/peer/change', {change, question, reason}, timeoutMs);
			if (reply.kind === 'blames') throw wrongReplyError();
			return reply;
		},
		countBlame: async (peer, change, among) => {
			const question: BlameCommand = {kind: 'blames', among};
			const reply = await client.send(peer, '/v1/peer/change', {change, question, reason}, VOTE_TIMEOUT_MS);
			if (reply.kind !== 'blames') throw wrongReplyError();
			return reply.entries;
		},
		replica: async (peer, request) => client.poll(peer, '/v1/peer/replica', request, REPLICA_TIMEOUT_MS),
		links: async (peer, request) => client.sendOnce(peer, '/v1/peer/links', request, times.witnessWaitMs),
	};
};

const wrongReplyError = (): HekafsError =>
	new HekafsError('HEKAFS_PEER_INVALID', 'the peer sent an invalid reply', {
		remedy: 'Run the same version of HekaFS on all nodes.',
	});

const createPost =
	<P extends PeerPath>(path: P, body: PeerBody<P>) =>
	async (connection: TlsConnection, endpoint: string): Promise<PeerReply<P>> => {
		const {reply}: PeerEndpoint = PEER_ENDPOINTS[path];
		const response = await connection.post(path, body, MAX_KEYRING_BYTES);
		// Cast: the type is derived from this schema.
		return parseReply(response, endpoint, reply) as PeerReply<P>;
	};

/** Retries a request while the peer refuses connections, as it does briefly during a reload. */
const retryWhileRefused = async <T>(post: () => Promise<T>): Promise<T> =>
	retry(post, isConnectionRefused, {intervalMs: RETRY_INTERVAL_MS, timeoutMs: RELOAD_GRACE_MS});

const parseReply = (response: HttpResponse, peer: string, schema?: PeerEndpoint['reply']): object => {
	const invalid = (problem: string): HekafsError =>
		new HekafsError('HEKAFS_PEER_INVALID', `${peer} responded with ${problem}`, {
			remedy: 'Check that the same version of hekafsd listens there, and check its --listen and --peer-port.',
		});
	let value: unknown;
	try {
		value = JSON.parse(response.body.toString('utf8'));
	} catch {
		throw invalid(`status ${response.status} and a body that is not JSON`);
	}
	if (response.status !== 200)
		throw parseErrorBody(value, `${peer}: `) ?? invalid(`HTTP status ${response.status}`);
	if (typeof value !== 'object' || value === null || Array.isArray(value))
		throw invalid('JSON that is not an object');
	if (schema === undefined) return value;
	const decoded = decodeValue(value, schema);
	if (decoded.ok) return decoded.value;
	throw invalid(`an invalid reply: ${decoded.problem}`);
};

const isConnectionRefused = (error: unknown): boolean =>
	error instanceof HekafsError && hasErrorCode(error.cause, 'ECONNREFUSED');

const isVote = (kind: ChangeCommand['kind']): boolean =>
	kind === 'promise' || kind === 'accept' || kind === 'abandon';
