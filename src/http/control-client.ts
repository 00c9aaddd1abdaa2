/** Asks the hekafsd of this node over its Unix socket; used by hfs_config. */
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
	/** Takes the next bytes, however they were cut. */
	push(chunk: Buffer): void;
	/**
	 * The result of the operation, once the stream has ended.
	 * @throws HekafsError the daemon's error, or HEKAFS_NOT_RUNNING when the stream was cut off
	 */
	result(): ControlResult;
}

const invalid = (): HekafsError =>
	new HekafsError('HEKAFS_PEER_INVALID', 'hekafsd answered something that hfs_config does not understand', {
		remedy: 'Use the hfs_config of the same version as hekafsd.',
	});

const countOf = (value: unknown): number | undefined => (typeof value === 'number' ? value : undefined);

/** As `printable`, of any length. */
const printableLine = (text: string): string =>
	// oxlint-disable-next-line no-control-regex -- removing them is the point
	text.replaceAll(/[\u0000-\u001f\u007f-\u009f]/g, ' ');

/** Reads the stream of JSON lines by which hekafsd reports on a long operation. */
const readControlMessages = (
	onProgress: (text: string, done: number | undefined, total: number | undefined, step?: string) => void,
	onLine: (text: string) => void = () => undefined,
	remedy = 'It finishes or undoes the operation when it starts again; then see `hfs_config status`.',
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
		// Messages of unknown types come from a newer hekafsd.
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
				throw new HekafsError('HEKAFS_NOT_RUNNING', 'hekafsd went away before the operation ended', {remedy});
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
	/** How long hekafsd may be silent, in milliseconds. */
	readonly silenceMs?: number;
}

const codeOf = (error: unknown): unknown =>
	error instanceof Error && 'code' in error ? error.code : undefined;

/** Longer than a start takes on a busy machine. */
const RENEWAL_LIMIT_MS = 30_000;
const RENEWAL_POLL_MS = 50;

/** Whether another hekafsd is just taking the place of the one at this socket. (ADR-0080) */
const isRenewed = (socketPath: string): boolean => {
	const left = statSync(leftIn(path.dirname(socketPath)), {throwIfNoEntry: false});
	return left !== undefined && Math.abs(Date.now() - left.mtimeMs) < RENEWAL_LIMIT_MS;
};

/** @param lost the errors after which the request has not been carried out, or may be carried out twice */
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
				`hekafsd is not running on this node (nothing at ${socketPath})`,
				{
					remedy:
						'Start it (`systemctl start hekafsd`, or `hekafsd --daemonize` where there is no unit), or name the directory that was given to it: `hfs_config --run DIR …`.',
				},
			);
		case 'EACCES':
		case 'EPERM':
			return new HekafsError('HEKAFS_NOT_ROOT', `no permission to use ${socketPath}`, {
				remedy: 'Run hfs_config as root.',
			});
		default:
			return new HekafsError('HEKAFS_NOT_RUNNING', `hekafsd at ${socketPath} broke the connection off`, {
				cause: error,
				remedy: 'See its log, and `hfs_config status` once it runs again.',
			});
	}
};

/** The socket of a hekafsd that was killed takes connections as long as its anchor lives. (ADR-0081) */
const silenceError = (socketPath: string, silenceMs: number): HekafsError => {
	const pid = Number(readOrNothing(path.join(path.dirname(socketPath), 'hekafsd.pid')));
	return pid > 0 && startTicksOf(pid) === undefined
		? new HekafsError(
				'HEKAFS_NOT_RUNNING',
				`hekafsd (process ${pid}) was killed, and no other one has taken over`,
				{
					remedy: 'Start it (`systemctl start hekafsd`, or `hekafsd --daemonize` where there is no unit).',
				},
			)
		: new HekafsError('HEKAFS_TIMEOUT', `hekafsd did not answer within ${silenceMs / 1000} s`, {
				remedy: 'Look into its log; the state can be read at .hekafs/reason below the mount point.',
			});
};

/** Runs `work` with a signal that fires when `alive` was not called for `silenceMs`, or when the caller's signal does. */
const withWatch = async <T>(
	{socketPath, signal, silenceMs = SILENCE_MS}: ControlClientOptions,
	work: (signal: AbortSignal, alive: () => void) => Promise<T>,
): Promise<T> => {
	const silent = new AbortController();
	// A hekafsd that takes another one's place has longer than that for its start.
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
		new HekafsError('HEKAFS_PEER_INVALID', `hekafsd answered with HTTP status ${answer.status}`, {
			remedy: 'Use the hfs_config of the same version as hekafsd.',
		})
	);
};

/**
 * GETs a text.
 * @throws HekafsError HEKAFS_NOT_RUNNING, HEKAFS_NOT_ROOT, HEKAFS_TIMEOUT, or the daemon's own error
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
 * Runs a long operation and waits for its end.
 * @param onProgress called with each step, in order
 * @throws HekafsError as `queryControl`; HEKAFS_NOT_RUNNING also when hekafsd ends during the operation
 */
export const runControl = async (
	route: string,
	body: unknown,
	onProgress: (text: string, done: number | undefined, total: number | undefined, step?: string) => void,
	options: ControlClientOptions & {readonly onLine?: (text: string) => void},
): Promise<ControlResult> =>
	await withWatch(options, async (signal, alive) => {
		// hekafsd does not go on with an init by itself: the next one does.
		const remedy =
			route === '/v1/init'
				? 'Once it runs again, repeat the same `hfs_config init`: it finishes what was begun, or begins anew.'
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
