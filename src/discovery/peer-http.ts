/** Asks other nodes' hekafsd for their status report over HTTP, with limits on time and size. A node is believed only about itself. */
import {abortWith} from '../abort-with.ts';
import {exchange, TooLargeError} from '../http-exchange.ts';
import {hostPort} from '../membership/address.ts';
import {type NodeUuid} from '../membership/ids.ts';
import {type PeerAnswer} from '../membership/peer-answer.ts';
import {MAX_REPORT_BYTES, parseReport} from '../membership/report.ts';

/** The message of a failed request or program in a few words: `fetch failed` says nothing, its cause does. */
export const errorMessage = (error: unknown): string => {
	if (!(error instanceof Error)) return String(error);
	const {cause} = error;
	// Of several addresses behind one name, the last one's error stands for all.
	const inner = cause instanceof AggregateError ? (cause.errors as readonly unknown[]).at(-1) : cause;
	return inner instanceof Error ? inner.message : error.message;
};

/** For all addresses of a member together. */
export const ASK_TIMEOUT_MS = 2000;

export interface AskOptions {
	readonly timeoutMs?: number | undefined;
	readonly maxBytes?: number | undefined;
	/** This node, if it only wants to know of the members whether it is one of them. */
	readonly asker?: NodeUuid | undefined;
	readonly signal: AbortSignal;
}

export interface PeerToAsk {
	readonly uuid: NodeUuid;
	/** They are tried one after the other; each gets its share of the remaining time. */
	readonly addresses: readonly string[];
	/** Port of its hekafsd. */
	readonly port: number;
}

/** Asks at one address. Never rejects. */
export const askAddress = async (
	peer: {readonly uuid: NodeUuid; readonly address: string; readonly port: number},
	{timeoutMs = ASK_TIMEOUT_MS, maxBytes = MAX_REPORT_BYTES, asker, signal}: AskOptions,
): Promise<PeerAnswer> => {
	const {uuid, address, port} = peer;
	const url = `http://${hostPort(address, port)}/v1/status`;
	const path = asker === undefined ? '/v1/status' : `/v1/status?member=${asker}`;
	const invalid = (problem: string, other?: NodeUuid): PeerAnswer => ({
		kind: 'invalid',
		problem: `${url}: ${problem}`,
		address,
		...(other && {other}),
	});
	const started = performance.now();
	const asking = new AbortController();
	const unlink = abortWith(signal, asking);
	let isLate = false as boolean;
	const timer = setTimeout(() => {
		isLate = true;
		asking.abort();
	}, timeoutMs);
	let answered = false as boolean;
	try {
		const {status, body} = await exchange({
			target: {host: address, port, path, headers: {accept: 'application/json'}},
			maxBytes,
			signal: asking.signal,
			onAnswer: () => {
				answered = true;
			},
		});
		if (status !== 200) return invalid(`it answered with HTTP status ${status}`);
		const read = parseReport(body);
		if (read.kind === 'invalid') return invalid(`not a status report: ${read.problem}`);
		const {report} = read;
		const {uuid: other} = report.node;
		if (other !== uuid) return invalid(`it is node ${other}, not ${uuid}`, other);
		return {kind: 'report', report, address, elapsedMs: Math.round(performance.now() - started)};
	} catch (error) {
		if (error instanceof TooLargeError) return invalid(error.message);
		const problem = isLate ? `no whole answer within ${timeoutMs} ms` : errorMessage(error);
		return answered ? invalid(problem) : {kind: 'silent', problem: `${url}: ${problem}`};
	} finally {
		clearTimeout(timer);
		unlink();
	}
};

/**
 * Asks a member at its addresses in order, until one gives its report. Never rejects.
 * @returns the report; else the first answer that was no report; else `silent`
 */
export const askPeer = async (peer: PeerToAsk, options: AskOptions): Promise<PeerAnswer> => {
	const {uuid, addresses, port} = peer;
	const deadline = performance.now() + (options.timeoutMs ?? ASK_TIMEOUT_MS);
	let best: PeerAnswer = {kind: 'silent', problem: 'it has no address'};
	for (const [i, address] of addresses.entries()) {
		const leftMs = deadline - performance.now();
		if (leftMs < 1 || options.signal.aborted) break;
		const timeoutMs = Math.ceil(leftMs / (addresses.length - i));
		const answer = await askAddress({uuid, address, port}, {...options, timeoutMs});
		if (answer.kind === 'report') return answer;
		if (best.kind === 'silent') best = answer;
	}
	return best;
};
