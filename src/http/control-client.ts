/** The client for hekafsd's control socket, used by hfs_config. */
import {statSync} from 'node:fs';
import path from 'node:path';
import {StringDecoder} from 'node:string_decoder';
import {setTimeout as delay} from 'node:timers/promises';
import {HekafsError} from '../errors.ts';
import {type HttpResponse, exchange} from '../util/http-exchange.ts';
import {readOrNothing, startTicksOf} from '../posix/process-status.ts';
import {errorFromBody, printable} from './answers.ts';
import {type ControlResult, leftIn} from './control.ts';

const MAX_LINE_CHARS = 1024 * 1024;
const HEALTHS = ['healthy', 'degraded', 'refusing'] as const;

interface ControlMessageReader {
	/** Consumes a chunk, which may end in the middle of a line or character. */
	push(chunk: Buffer): void;
	/**
	 * Returns the result of the operation. Call it after the stream has ended.
	 * @throws HekafsError The daemon's error, or HEKAFS_NOT_RUNNING if the stream was truncated.
	 */
	result(): ControlResult;
}

const invalid = (): HekafsError =>
	new HekafsError('HEKAFS_PEER_INVALID', 'hekafsd sent a response that hfs_config cannot parse', {
		remedy: 'Use the hfs_config of the same version as hekafsd.',
	});

const countOf = (value: unknown): number | undefined => (typeof value === 'number' ? value : undefined);

/** Replaces control characters, including newline, without truncating. */
const printableLine = (text: string): string =>
	// oxlint-disable-next-line no-control-regex -- the pattern must match control characters
	text.replaceAll(/[\u0000-\u001f\u007f-\u009f]/g, ' ');

/** Parses the JSON lines that hekafsd streams during a long operation. */
const readControlMessages = (
	onProgress: (text: string, done: number | undefined, total: number | undefined, step?: string) => void,
	onLine: (text: string) => void = () => undefined,
	remedy = 'hekafsd completes or rolls back the operation when it restarts. Then check `hfs_config status`.',
): ControlMessageReader => {
	const decoder = new StringDecoder('utf8');
	let rest = '';
	let end: ControlResult | HekafsError | undefined;

	const take = (line: string): void => {
		if (line.trim() === '' || end !== undefined) return;
		let value: unknown;
		try {
			value = JSON.parse(line);
		} catch {
			end = invalid();
			return;
		}
		const fields: Readonly<Record<string, unknown>> =
			typeof value === 'object' && value !== null ? (value as Readonly<Record<string, unknown>>) : {};
		const {type, text, done, total, step, health} = fields;
		if (type === 'error') end = errorFromBody(value) ?? invalid();
		else if (typeof text !== 'string') end = invalid();
		else if (type === 'line') onLine(printableLine(text));
		else if (type === 'progress' && typeof step === 'string')
			onProgress(printable(text), countOf(done), countOf(total), step);
		else if (type === 'progress') onProgress(printable(text), countOf(done), countOf(total));
		else if (type === 'result') {
			const known = HEALTHS.find(h => h === health);
			end = {text: printable(text), ...(known === undefined ? {} : {health: known})};
		}
		// Unknown message types, from a newer hekafsd, are ignored.
	};

	return {
		push(chunk) {
			const lines = (rest + decoder.write(chunk)).split('\n');
			rest = lines.pop()!;
			lines.forEach(take);
			if (rest.length > MAX_LINE_CHARS) {
				end ??= invalid();
				rest = '';
			}
		},
		result() {
			take(rest);
			if (end === undefined)
				throw new HekafsError('HEKAFS_NOT_RUNNING', 'hekafsd exited before the operation finished', {remedy});
			if (end instanceof HekafsError) throw end;
			return end;
		},
	};
};

const MAX_ANSWER_BYTES = 16 * 1024 * 1024;
/** During long operations, hekafsd sends an empty line every two seconds. */
const SILENCE_MS = 20_000;
const QUERY_TIMEOUT_MS = 15_000;

export interface ControlClientOptions {
	readonly socketPath: string;
	readonly signal?: AbortSignal;
	/** Idle timeout: how long to wait without receiving any data. */
	readonly silenceMs?: number;
}

const codeOf = (error: unknown): unknown =>
	error instanceof Error && 'code' in error ? error.code : undefined;

/** Longer than hekafsd takes to start on a busy machine. */
const RENEWAL_LIMIT_MS = 30_000;
const RENEWAL_POLL_MS = 50;

/** Whether the hekafsd at this socket is in the middle of a reload (ADR-0080). */
const isRenewed = (socketPath: string): boolean => {
	const left = statSync(leftIn(path.dirname(socketPath)), {throwIfNoEntry: false});
	return left !== undefined && Math.abs(Date.now() - left.mtimeMs) < RENEWAL_LIMIT_MS;
};

/**
 * Retries a request while hekafsd reloads.
 * @param retryableCodes System error codes after which the request was not executed, or is safe to execute twice.
 */
const throughRenewal = async <T>(
	{socketPath, signal}: ControlClientOptions,
	lost: readonly string[],
	request: () => Promise<T>,
): Promise<T> => {
	for (;;) {
		try {
			return await request();
		} catch (error) {
			if (!lost.includes(String(codeOf(error))) || !isRenewed(socketPath)) throw error;
			await delay(RENEWAL_POLL_MS, undefined, signal && {signal});
		}
	}
};

const UNREACHED = ['ENOENT', 'ECONNREFUSED'];
const BROKEN_OFF = [...UNREACHED, 'ECONNRESET', 'EPIPE'];

const connectError = (error: unknown, socketPath: string): HekafsError => {
	switch (codeOf(error)) {
		case 'ENOENT':
		case 'ECONNREFUSED':
		case 'ENOTDIR':
			return new HekafsError(
				'HEKAFS_NOT_RUNNING',
				`hekafsd is not running on this node (no socket at ${socketPath})`,
				{
					remedy:
						'Start it with `systemctl start hekafsd`, or with `hekafsd --daemonize` if there is no unit. If it uses another run directory, run `hfs_config --run DIR ...`.',
				},
			);
		case 'EACCES':
		case 'EPERM':
			return new HekafsError('HEKAFS_NOT_ROOT', `no permission to use ${socketPath}`, {
				remedy: 'Run hfs_config as root.',
			});
		default:
			return new HekafsError(
				'HEKAFS_NOT_RUNNING',
				`hekafsd at ${socketPath} closed the connection unexpectedly`,
				{
					cause: error,
					remedy: 'Check the log of hekafsd. Once it runs again, run `hfs_config status`.',
				},
			);
	}
};

/** The socket of a killed hekafsd still accepts connections while the state holder is alive (ADR-0081). */
const silenceError = (socketPath: string, silenceMs: number): HekafsError => {
	const pid = Number(readOrNothing(path.join(path.dirname(socketPath), 'hekafsd.pid')));
	return pid > 0 && startTicksOf(pid) === undefined
		? new HekafsError(
				'HEKAFS_NOT_RUNNING',
				`hekafsd (process ${pid}) was killed and has not been restarted`,
				{
					remedy:
						'Start it with `systemctl start hekafsd`, or with `hekafsd --daemonize` if there is no unit.',
				},
			)
		: new HekafsError('HEKAFS_TIMEOUT', `hekafsd did not respond within ${silenceMs / 1000} s`, {
				remedy: 'Check the log of hekafsd, and the file .hekafs/reason in the mount point.',
			});
};

/**
 * Runs `work` with a signal that aborts when the caller's signal does, or when `resetTimer` is not called within the
 * idle timeout.
 */
const withWatch = async <T>(
	{socketPath, signal, silenceMs = SILENCE_MS}: ControlClientOptions,
	work: (signal: AbortSignal, alive: () => void) => Promise<T>,
): Promise<T> => {
	const silent = new AbortController();
	// A reload may take longer than the idle timeout.
	const timer = setTimeout(() => (isRenewed(socketPath) ? timer.refresh() : silent.abort()), silenceMs);
	try {
		return await work(signal === undefined ? silent.signal : AbortSignal.any([signal, silent.signal]), () =>
			timer.refresh(),
		);
	} catch (error) {
		if (error instanceof HekafsError) throw error;
		signal?.throwIfAborted();
		throw silent.signal.aborted ? silenceError(socketPath, silenceMs) : connectError(error, socketPath);
	} finally {
		clearTimeout(timer);
	}
};

const failure = (answer: HttpResponse): HekafsError => {
	let value: unknown;
	try {
		value = JSON.parse(answer.body.toString('utf8'));
	} catch {
		value = undefined;
	}
	return (
		errorFromBody(value) ??
		new HekafsError('HEKAFS_PEER_INVALID', `hekafsd responded with HTTP status ${answer.status}`, {
			remedy: 'Use the hfs_config of the same version as hekafsd.',
		})
	);
};

/**
 * Sends a GET request and returns the response body. The request is retried during a reload.
 * @throws HekafsError HEKAFS_NOT_RUNNING, HEKAFS_NOT_ROOT, HEKAFS_TIMEOUT, or the daemon's own error.
 */
export const queryControl = async (route: string, options: ControlClientOptions): Promise<string> =>
	await withWatch({silenceMs: QUERY_TIMEOUT_MS, ...options}, async signal => {
		const ask = async () =>
			exchange({
				target: {socketPath: options.socketPath, path: route, method: 'GET'},
				maxBytes: MAX_ANSWER_BYTES,
				signal,
			});
		const answer = await throughRenewal({...options, signal}, BROKEN_OFF, ask);
		if (answer.status !== 200) throw failure(answer);
		return answer.body.toString('utf8');
	});

/**
 * Runs a long operation and waits for its result.
 * @param body Sent as JSON.
 * @param onProgress Called for each progress message, in order.
 * @param options `onLine` receives each line of output.
 * @throws HekafsError As `queryControl`; also HEKAFS_NOT_RUNNING if hekafsd exits during the operation.
 */
export const runControl = async (
	route: string,
	body: unknown,
	onProgress: (text: string, done: number | undefined, total: number | undefined, step?: string) => void,
	options: ControlClientOptions & {readonly onLine?: (text: string) => void},
): Promise<ControlResult> =>
	await withWatch(options, async (signal, alive) => {
		// Unlike other operations, an interrupted init is not resumed at startup, only by the next init.
		const remedy =
			route === '/v1/init'
				? 'Once hekafsd runs again, repeat the same `hfs_config init`. It resumes the operation or starts over.'
				: undefined;
		const messages = readControlMessages(onProgress, options.onLine, remedy);
		const ask = async () =>
			exchange({
				target: {socketPath: options.socketPath, path: route, method: 'POST'},
				body: Buffer.from(JSON.stringify(body)),
				maxBytes: Number.MAX_SAFE_INTEGER,
				signal,
				onData(chunk) {
					alive();
					messages.push(chunk);
				},
			});
		const answer = await throughRenewal({...options, signal}, UNREACHED, ask);
		if (answer.status !== 200) throw failure(answer);
		return messages.result();
	});
