/** Sends signed requests to other nodes' hekafsd: finds where a node answers and posts there. */
import {randomBytes} from 'node:crypto';
import {setTimeout as delay} from 'node:timers/promises';
import {HekafsError} from '../errors.ts';
import {type BlameQuestion, type PeerPort, type PeerRequest, type Question} from '../heal/ports.ts';
import {type HttpResponse, exchange, TooLargeError} from '../http-exchange.ts';
import {type NodeUuid} from '../membership/ids.ts';
import {errorFromBody} from './answers.ts';
import {parseAnswer, parseBlames, PEER_PATHS, type PeerReply} from './peer-requests.ts';
import {HEADERS, signRequest, verifyResponse} from './sign.ts';

export interface PostOptions {
	/** 64 hexadecimal digits. */
	readonly secret: string;
	/** The node that is meant; another one refuses the request. */
	readonly to: NodeUuid;
	readonly timeoutMs: number;
	readonly signal?: AbortSignal;
}

/** Longer than a brick's stop and start, or a mount and its verification, takes on a loaded machine. */
const REQUEST_TIMEOUT_MS = 40_000;

/** For this long hekafsd may not listen while another one takes its place (ADR-0080). The nodes that are asked here have just answered. */
const RENEWAL_MS = 3000;
const AGAIN_MS = 100;

/** Votes wait for a state file and for a brick to end; a server that hangs must not hold the others up. */
const VOTE_TIMEOUT_MS = 8000;

/** A server that asks all nodes may have to wait for the end of one round of questions, and then for a node that hangs. */
const FOR_ALL_TIMEOUT_MS = 2.5 * VOTE_TIMEOUT_MS;

const PATHS = {
	announce: PEER_PATHS.announce,
	switching: PEER_PATHS.switching,
	adopt: PEER_PATHS.adopt,
	locks: PEER_PATHS.locks,
} as const satisfies Record<PeerRequest['kind'], string>;

/**
 * @param addressesOf where a node may be reached, best first
 * @param port of hekafsd on all nodes
 */
export const peerPort = (
	addressesOf: (peer: NodeUuid) => readonly string[],
	port: number,
	self: NodeUuid,
): PeerPort => {
	const told = {reason: `node ${self} changes the server set`, from: self};
	const send = async (
		peer: NodeUuid,
		path: string,
		body: object,
		secret: string,
		timeoutMs: number,
	): Promise<PeerReply> =>
		untilListening(async () => postToAny(addressesOf(peer), port, path, body, {secret, to: peer, timeoutMs}));
	return {
		post: async (peer, {kind, ...request}, secret) => {
			const locksMs = request.forAll === true ? FOR_ALL_TIMEOUT_MS : VOTE_TIMEOUT_MS;
			const timeoutMs = kind === 'locks' ? locksMs : REQUEST_TIMEOUT_MS;
			const reply = await send(peer, PATHS[kind], {...request, ...told}, secret, timeoutMs);
			return reply['defers'] === true ? {defers: true} : {};
		},
		ask: async (peer, change, question, secret) => {
			const body = {change, question, ...told};
			const timeoutMs = isVote(question.kind) ? VOTE_TIMEOUT_MS : REQUEST_TIMEOUT_MS;
			return parseAnswer(await send(peer, PEER_PATHS.change, body, secret, timeoutMs));
		},
		blames: async (peer, change, among, secret) => {
			const question: BlameQuestion = {kind: 'blames', among};
			const body = {change, question, ...told};
			return parseBlames(await send(peer, PEER_PATHS.change, body, secret, VOTE_TIMEOUT_MS));
		},
	};
};

/** Repeats a request while the node refuses connections, as it does for a moment when its hekafsd is replaced. */
const untilListening = async (post: () => Promise<PeerReply>): Promise<PeerReply> => {
	const untilMs = performance.now() + RENEWAL_MS;
	for (;;) {
		try {
			return await post();
		} catch (error) {
			if (!isRefused(error) || performance.now() >= untilMs) throw error;
			await delay(AGAIN_MS);
		}
	}
};

/** `postSigned` to the first of a node's addresses that answers. */
const postToAny = async (
	addresses: readonly string[],
	port: number,
	path: string,
	body: object,
	options: PostOptions,
): Promise<PeerReply> => {
	let last: unknown = new HekafsError(
		'HEKAFS_PEER_UNREACHABLE',
		`no address of node ${options.to} is known`,
		{
			remedy: 'See with: gluster pool list',
		},
	);
	for (const address of addresses) {
		try {
			return await postSigned(address, port, path, body, options);
		} catch (error) {
			last = error;
			// Another address helps only if there was no answer at all.
			if (!(error instanceof HekafsError) || error.code !== 'HEKAFS_PEER_UNREACHABLE') throw error;
		}
	}
	throw last;
};

const MAX_REPLY_BYTES = 64 * 1024;

/**
 * POSTs `body` as JSON to a node and returns the object it answers with.
 * @param path one of PEER_PATHS
 * @throws HekafsError HEKAFS_PEER_UNREACHABLE (no connection, no answer in time), HEKAFS_PEER_INVALID (something else
 * answered), or the peer's own error with its code; the signal's reason when that fires first
 */
export const postSigned = async (
	address: string,
	port: number,
	path: string,
	body: unknown,
	{secret, to, timeoutMs, signal}: PostOptions,
): Promise<PeerReply> => {
	const peer = `node ${to} at ${address.includes(':') ? `[${address}]` : address}:${port}`;
	const bytes = Buffer.from(JSON.stringify(body));
	const nonce = randomBytes(16).toString('hex');
	const late = AbortSignal.timeout(timeoutMs);
	let answer: HttpResponse;
	try {
		answer = await exchange({
			target: {
				host: address,
				port,
				path,
				method: 'POST',
				headers: signRequest(secret, {method: 'POST', path, to, body: bytes}, Date.now(), nonce),
			},
			body: bytes,
			maxBytes: MAX_REPLY_BYTES,
			signal: signal === undefined ? late : AbortSignal.any([signal, late]),
		});
	} catch (error) {
		signal?.throwIfAborted();
		if (error instanceof TooLargeError)
			throw new HekafsError('HEKAFS_PEER_INVALID', `${peer} answered too much`, {cause: error});
		const problem = late.aborted ? `did not answer within ${timeoutMs} ms` : 'can not be reached';
		throw new HekafsError('HEKAFS_PEER_UNREACHABLE', `${peer} ${problem}`, {
			...(late.aborted ? {} : {cause: error}),
			remedy: `Check that hekafsd runs there and that port ${port}/tcp is open between the nodes.`,
		});
	}
	const reply = parseReply(answer, peer);
	if (!verifyResponse(secret, nonce, answer.status, answer.body, answer.headers[HEADERS.signature]))
		throw new HekafsError('HEKAFS_PEER_INVALID', `${peer} did not sign its answer correctly`, {
			remedy: 'Another program may listen on that port, or the nodes do not share one config filesystem.',
		});
	return reply;
};

const parseReply = (answer: HttpResponse, peer: string): PeerReply => {
	const invalid = (problem: string): HekafsError =>
		new HekafsError('HEKAFS_PEER_INVALID', `${peer} answered ${problem}`, {
			remedy: `Check that a hekafsd of the same version listens there, and its --listen and --peer-port.`,
		});
	let value: unknown;
	try {
		value = JSON.parse(answer.body.toString('utf8'));
	} catch {
		throw invalid(`status ${answer.status} with something that is not JSON`);
	}
	if (answer.status !== 200)
		throw errorFromBody(value, `${peer}: `) ?? invalid(`with HTTP status ${answer.status}`);
	if (typeof value !== 'object' || value === null || Array.isArray(value)) throw invalid('without an object');
	return value as PeerReply;
};

const isRefused = (error: unknown): boolean => {
	const cause = error instanceof HekafsError ? error.cause : undefined;
	return cause instanceof Error && 'code' in cause && cause.code === 'ECONNREFUSED';
};

const isVote = (kind: Question['kind']): boolean =>
	kind === 'promise' || kind === 'accept' || kind === 'abandon';
