/** Fills the brick of a joining server with a copy of another server's brick (ADR-0094). */
import {randomUUID} from 'node:crypto';
import {mkdir, rm} from 'node:fs/promises';
import {join} from 'node:path';
import pLimit from 'p-limit';
import {lstatOrNull} from '../../system/backing/files.ts';
import {describeErrorInline} from '../../system/errors.ts';
import {type NodeUuid} from '../../membership/ids.ts';
import {computeSetId, hasServer, type Server, type ServerSet} from '../../membership/server-set.ts';
import {run} from '../../system/subprocess/command.ts';
import {abortAfter, type Clock, realClock} from '../../system/util/wait.ts';
import {BrickSubprocess} from '../brick-subprocess.ts';
import type * as applier from './apply-brick.ts';
import {type BrickSeedRequest} from './protocol.ts';

/** After a pass with at most this many entries, the final pass is expected to be short. */
const FEW_ENTRIES = 500;
/** Bounds the passes while writers change more than that. */
const PASSES_MAX = 5;
/** The part of `--write-wait` that is left for the steps after the final pass. */
const LATER_STEPS_MS = 2500;
/** The progress of a pass is reported at this size, and whenever it has doubled. */
const FIRST_PROGRESS_BYTES = 16 << 20;
const REMOVE_TIMEOUT_MS = 600_000;

type CopyProgress = (text: string) => void;

export interface BrickReceiverOptions {
	/** The parent directory of this node's bricks. */
	readonly brickDirectory: string;
	readonly runDirectory: string;
	/** Stores a server's reply in a file. `onProgress` receives the bytes received so far. */
	readonly download: (
		server: NodeUuid,
		request: BrickSeedRequest,
		options: {
			readonly file: string;
			readonly signal: AbortSignal;
			readonly onProgress?: ((bytes: number) => void) | undefined;
		},
	) => Promise<void>;
	/** Replaces the empty brick directory for `set` with the complete copy. */
	readonly install: (copy: string, set: ServerSet) => Promise<void>;
	readonly log: (text: string) => void;
	/** Whether the tree is large enough for a copy to justify the longer pause of the writers. */
	readonly isWorthwhile: () => boolean;
	/** How long a writer waits for a change of the server set before it gets an error. */
	readonly writeWaitMs: number;
}

/** A copy in progress. */
interface CopySession {
	readonly id: string;
	readonly source: Server;
	passes: number;
}

/** Implements `SeedPort` of src/heal/ports.ts, which documents the methods. */
export class BrickReceiver {
	readonly #options: BrickReceiverOptions;
	readonly #clock: Clock;
	/** Holds the copy and the archive. No brick is ever started there. */
	readonly #work: string;
	readonly #lock = pLimit(1);
	#session: CopySession | undefined;

	constructor(options: BrickReceiverOptions, clock = realClock) {
		this.#clock = clock;
		this.#options = options;
		this.#work = join(options.brickDirectory, '.seed');
	}

	get hasCopy(): boolean {
		return this.#session !== undefined;
	}

	async copy(set: ServerSet, progress: CopyProgress, signal = new AbortController().signal): Promise<void> {
		if (!this.#options.isWorthwhile()) return;
		await this.#lock(async () => {
			const current = this.#session;
			const resumed = current !== undefined && hasServer(set, current.source.uuid) ? [current] : [];
			const sessions = [...resumed, ...set.servers.map(source => ({id: randomUUID(), source, passes: 0}))];
			this.#session = undefined;
			for (const session of sessions)
				try {
					if (session.passes === 0) {
						await this.#removeWork();
						await mkdir(this.#options.brickDirectory, {recursive: true, mode: 0o700});
						// Fails if anything is left of an earlier copy.
						await mkdir(this.#work, {mode: 0o700});
					}
					await this.#catchUp(session, progress, signal);
					this.#session = session;
					return;
				} catch (error) {
					if (signal.aborted) return;
					const text = `cannot copy the brick of ${session.source.address}: ${describeErrorInline(error)}`;
					this.#options.log(text);
					progress(`note: ${text}`);
				}
			// Self-heal needs the space.
			await this.#removeWork();
		});
	}

	async finish(
		set: ServerSet,
		pausedMs: number,
		commit: (install: () => Promise<void>) => Promise<void>,
	): Promise<boolean> {
		// Writers must not wait for the copy of another `serve` command.
		const session = this.#lock.activeCount === 0 ? this.#session : undefined;
		if (session === undefined) return false;
		this.#session = undefined;
		return this.#lock(async () => {
			const signal = abortAfter(
				Math.max(0, Math.round(this.#options.writeWaitMs - pausedMs - LATER_STEPS_MS)),
			);
			try {
				await this.#runPass(session, {signal}, computeSetId(set));
			} catch (error) {
				const problem = signal.aborted
					? 'it would pause writers for longer than --write-wait; for a large tree, raise write-wait on all nodes'
					: describeErrorInline(error);
				this.#options.log(`cannot finish the copy of the brick of ${session.source.address}: ${problem}`);
				return false;
			}
			await commit(async () => this.#options.install(join(this.#work, 'brick'), set));
			return true;
		});
	}

	async discard(): Promise<void> {
		await this.#lock(async () => {
			this.#session = undefined;
			await this.#removeWork();
		});
	}

	async #catchUp(session: CopySession, progress: CopyProgress, signal: AbortSignal): Promise<void> {
		const text = `copying the brick of ${session.source.address}`;
		progress(text);
		for (let pass = 0, entries = Infinity; entries > FEW_ENTRIES && pass < PASSES_MAX; pass++) {
			let nextBytes = FIRST_PROGRESS_BYTES;
			const onProgress = (bytes: number): void => {
				if (bytes < nextBytes) return;
				progress(`${text}: ${nextBytes / 2 ** 20} MiB so far`);
				nextBytes *= 2;
			};
			entries = await this.#runPass(session, {signal, onProgress});
		}
	}

	/** @returns The number of entries received. */
	async #runPass(
		session: CopySession,
		options: Omit<Parameters<BrickReceiverOptions['download']>[2], 'file'>,
		fencedFor?: string,
	): Promise<number> {
		const startMs = this.#clock.now();
		const archive = join(this.#work, 'archive');
		const request = {copy: session.id, pass: session.passes++, fencedFor};
		await this.#options.download(session.source.uuid, request, {...options, file: archive});
		const subprocess = new BrickSubprocess<typeof applier>(this.#options.runDirectory);
		const entries = await subprocess.call('applyBrick', [join(this.#work, 'brick'), archive], options.signal);
		await rm(archive);
		const tookMs = Math.round(this.#clock.now() - startMs);
		this.#options.log(
			`${fencedFor === undefined ? `pass ${session.passes}` : 'the final pass'} copied ${entries} entries of the brick of ${session.source.address} in ${tookMs} ms`,
		);
		return entries;
	}

	/** fs.rm would queue a call for every entry at once. Never rejects. */
	async #removeWork(): Promise<void> {
		if ((await lstatOrNull(this.#work).catch(() => null)) === null) return;
		await run('rm', ['-rf', '--one-file-system', this.#work], {timeoutMs: REMOVE_TIMEOUT_MS}).catch(
			() => undefined,
		);
	}
}
