/** Commits changes of many files as one, and completes or discards the transactions of failed nodes (ADR-0096). */
import {randomBytes} from 'node:crypto';
import {open} from 'node:fs/promises';
import createDebug from 'debug';
import {LAST_RESERVE_BYTES, requireQuota, RESERVE_BYTES, SAVE_BYTES} from '../../membership/space.ts';
import {getCauseErrno, type Backing} from '../../system/backing/backing.ts';
import {orThrow} from '../../system/backing/files.ts';
import {getErrorCode, HekafsError} from '../../system/errors.ts';
import {procFdPath} from '../../system/posix/blocking.ts';
import * as pooled from '../../system/posix/pooled.ts';
import {decodeStatx} from '../../system/posix/statx.ts';
import {isWithin, getParentPath, toBytePath, type BytePath} from '../../system/util/byte-path.ts';
import {type PausePoint} from '../../system/util/pause-point.ts';
import {type Task} from '../../system/util/tasks.ts';
import {type Clock, withTimeout, pollUntil} from '../../system/util/wait.ts';
import {type RecordedChanges} from '../history/events.ts';
import {History} from '../history/history.ts';
import {readFreeBytes} from '../history/space.ts';
import {encodeRecord, SEGMENT_MAX_BYTES, type FileState, type TransactionNote} from '../journal/format.ts';
import {Journal} from '../journal/journal.ts';
import {type JournalOverlay} from '../journal/ports.ts';
import {isRetryable} from '../availability.ts';
import {compileCoverage} from '../lease/coverage.ts';
import {Leases} from '../lease/leases.ts';
import {ROOT_SCOPE} from '../lease/protocol.ts';
import {LeaseTable} from '../lease/table.ts';
import {type TreeQuota} from '../mirror/quota.ts';
import {countLinks} from '../mirror/record.ts';
import {Barriers, type BarriersOptions} from './barrier.ts';
import {compareTree} from './compare.ts';
import {
	HEARTBEAT_MS,
	SEARCH_MS,
	TAKEOVER_MS,
	TransactionDirectory,
	TRANSACTIONS,
	type TransactionDecision,
} from './directory.ts';
import {
	findAffected,
	getContentSize,
	onlyAddsTopDirectories,
	parseStampSize,
	type TransactionRequest,
	type TransactionManifest,
	type CommitEntry,
} from './manifest.ts';
import {toJournalRecords, toHistoryChanges} from './records.ts';
import {rollForward} from './roll-forward.ts';
import {stageEntries, readSource, discardedError, type SourceEntries} from './stage.ts';
import {TransactionVolume, type TransactionNode} from './volume.ts';

const debug = createDebug('hekafs:transaction');

/** How long readers wait for nodes that are slow to read the records, and a shutdown for a commit. */
const GRACE_MS = 2000;
const FLUSH = {intervalMs: 200, timeoutMs: 20_000};
/** The pause after a failure to delete the directory of a finished transaction. */
const CLEANUP_RETRY_MS = 3_600_000;
/** As in the overlay, only a larger change must fit outside the reserve of every server. */
const SMALL_BYTES = 4 << 20;
const INODE_BYTES = 8192;

/** Whether a transaction brings back former files. A limit may have destroyed them, so it may exceed that limit a little. */
const isRestoring = ({verb}: TransactionRequest): boolean => verb === 'restore' || verb === 'undo';

/** Dependencies of `Transactions`. */
export interface TransactionsOptions extends BarriersOptions {
	readonly node: TransactionNode & {scaleInterval(intervalMs: number): number};
	readonly history: Pick<History, 'now' | 'record' | 'flush' | 'readFile'> & {
		readonly clock: Pick<History['clock'], 'now' | 'leadMs'>;
		report(): {readonly fileLimitBytes: number};
	};
	readonly journal: Pick<Journal, 'flush' | 'figures'>;
	readonly leases: () => Pick<Leases, 'readBasis' | 'invalidate' | 'listOutdatedPaths'> | undefined;
	readonly overlay: () => JournalOverlay & {readonly leases: LeaseTable; readonly quota: TreeQuota};
	readonly mirrorDirectory: string;
	/** See `Mirror.awaitDisk`. */
	readonly awaitMirrorDisk?: () => Promise<void>;
	readonly isServer: () => boolean;
	/** See `Overlay.requireLocks`. */
	readonly requireLocks: (pid: number) => Promise<void>;
	/** Lists the other nodes that may be up. */
	readonly listPeers: () => readonly string[];
	/** Whether all members are known to read `JournalRecord.contents`. */
	readonly mayPackRecords: () => boolean;
}

export interface TransactionOutcome {
	/** Absent if nothing was changed. */
	readonly note?: TransactionNote;
	/** The paths that another writer has changed; with `conflicts: 'skip'`, the paths that were left alone. */
	readonly conflicts: readonly BytePath[];
}

/** A transaction that is ready for its decision, unless it lacks a manifest. */
interface PreparedTransaction extends Partial<Pick<SourceEntries, 'contents'>> {
	readonly manifest?: TransactionManifest;
	readonly conflicts: readonly BytePath[];
}

/** The connection to hfs_config. Its signal discards a transaction that is not decided yet. */
interface TransactionClient {
	readonly signal: AbortSignal;
	readonly progress: (text: string, done?: number, total?: number) => void;
}

/** Runs this node's transactions, and recovers those of other nodes. */
export class Transactions {
	readonly #options: TransactionsOptions;
	readonly #clock: Clock;
	readonly #volume: TransactionVolume;
	/** Heartbeats must not wait behind a large file. */
	readonly #monitor: TransactionVolume;
	readonly #barriers: Barriers;
	readonly #running = new Set<string>();
	/** The last heartbeat of each other transaction, and since when it is unchanged. */
	readonly #watched = new Map<string, {readonly heartbeat: string | null; readonly sinceMs: number}>();
	/** When this node has last finished another's transaction, of which the directory still exists. */
	readonly #finishedMs = new Map<string, number>();
	#nextSearchMs = 0;
	#lastProblem = '';
	#searchTask: Task | undefined;
	/** Counts this process's commits that may have left their barrier to the recovery. */
	abandoned = 0;

	constructor(options: TransactionsOptions) {
		this.#options = options;
		this.#clock = options.node.ports;
		this.#volume = new TransactionVolume(options.node, 'transaction');
		this.#monitor = new TransactionVolume(options.node, 'barrier');
		this.#barriers = new Barriers(options);
	}

	/** Whether this node is working on a transaction. */
	get isBusy(): boolean {
		return this.#running.size > 0;
	}

	/** Starts the recovery. It polls, because worker threads find the barriers; most runs send no request. */
	start(): void {
		const {node} = this.#options;
		this.#searchTask = node.tasks.run(
			'recover interrupted transactions',
			{atLeastEveryMs: () => node.scaleInterval(HEARTBEAT_MS)},
			async () => this.#search().catch((error: unknown) => this.#logProblem(error)),
		);
	}

	/** Waits briefly for the running transactions. Other nodes recover the rest. */
	async stop(): Promise<void> {
		void this.#searchTask?.stop();
		await pollUntil(() => !this.isBusy, {intervalMs: 20, timeoutMs: GRACE_MS, clock: this.#clock});
	}

	/**
	 * Makes all changes or none.
	 * @throws HekafsError HEKAFS_TREE_FULL, HEKAFS_NO_SPACE, HEKAFS_LOCK_LOST or HEKAFS_REFUSED if nothing was changed;
	 *   HEKAFS_MOUNT_LOST if the outcome is left to the recovery.
	 */
	async commit(request: TransactionRequest, client: TransactionClient): Promise<TransactionOutcome> {
		const transaction = new TransactionDirectory(this.#volume, randomBytes(6).toString('hex'));
		using _heartbeat = this.#claim(transaction.id);
		const discard = async (): Promise<void> =>
			this.#recover(transaction).catch((error: unknown) => {
				this.abandoned++;
				this.#logProblem(error);
			});
		const {manifest, contents, conflicts} = await this.#prepare(transaction, request, client).catch(
			async (cause: unknown) => {
				if (getErrorCode(cause) === 'HEKAFS_TREE_FULL') throw cause;
				await discard();
				if (getErrorCode(cause) === 'HEKAFS_LOCK_LOST') throw cause;
				const isFull = getErrorCode(cause) === 'HEKAFS_NO_SPACE';
				throw new HekafsError(isFull ? 'HEKAFS_NO_SPACE' : 'HEKAFS_REFUSED', 'cannot make the change', {
					cause,
					remedy: `Nothing was changed. ${isFull ? 'Free some space on the config servers' : 'Check `hfs_config status`'}, and try again.`,
				});
			},
		);
		if (manifest === undefined) return await discard().then(() => ({conflicts}));
		let decision: TransactionDecision | null = null;
		try {
			decision = await transaction.decide(manifest);
			await this.#reach('commit:decided');
			await this.#finish(transaction, decision, contents);
			if (decision === null || decision === 'abort') throw discardedError();
			return {note: manifest.note, conflicts};
		} catch (cause) {
			this.abandoned++;
			if (
				decision === 'abort' ||
				(cause instanceof HekafsError && cause.code === 'HEKAFS_STATE_INVALID' && cause.cause === undefined)
			)
				throw cause;
			throw new HekafsError(
				'HEKAFS_MOUNT_LOST',
				decision === null
					? 'the outcome of the change is unknown'
					: 'the change is committed, but not complete',
				{
					cause,
					remedy: `The cluster ${decision === null ? 'completes or discards' : 'completes'} it within a minute of having quorum. To check, run: hfs_config log --id ${transaction.id}`,
				},
			);
		}
	}

	readonly #reach = async (step: PausePoint): Promise<void> => {
		debug(step);
		await this.#options.node.ports.atStep?.(step);
	};

	/** Sends heartbeats until disposal. */
	#claim(id: string): Disposable {
		const transaction = new TransactionDirectory(this.#monitor, id);
		const task = this.#options.node.tasks.run(
			'send the heartbeats of a transaction',
			{atLeastEveryMs: HEARTBEAT_MS},
			async () => transaction.sendHeartbeat().catch(() => undefined),
		);
		this.#running.add(id);
		return {
			[Symbol.dispose]: () => {
				void task.stop();
				this.#running.delete(id);
			},
		};
	}

	#requireQuota(request: TransactionRequest, wanted: ReadonlyMap<BytePath, FileState>): void {
		const [stamps, growth] = [new Map(request.expected), {bytes: 0, entries: 0}];
		for (const {path} of request.changes) {
			growth.bytes += getContentSize(wanted.get(path)) - parseStampSize(stamps.get(path));
			growth.entries += Number(wanted.has(path)) - Number(stamps.has(path));
		}
		requireQuota(this.#options.overlay().quota.report(), growth, isRestoring(request));
	}

	/** @param usesReserve Whether the change may use the reserve, except for its last part. */
	async #requireSpace(states: readonly FileState[], usesReserve: boolean): Promise<void> {
		const bytes = states.reduce((sum, {size}) => sum + size + INODE_BYTES, 0);
		const reserveBytes = usesReserve ? LAST_RESERVE_BYTES : RESERVE_BYTES;
		const fits = async (backing: Backing): Promise<boolean> =>
			(await readFreeBytes(backing, SEARCH_MS)) - bytes >= reserveBytes;
		const {hasNoSpace} = this.#options.node.ports.gate;
		if (
			(bytes > 0 && hasNoSpace && !usesReserve) ||
			(bytes > (hasNoSpace ? SAVE_BYTES : SMALL_BYTES) && !(await this.#volume.withBacking(fits)))
		)
			throw new HekafsError('HEKAFS_NO_SPACE', 'no space for the new files');
	}

	/** The bricks are synchronous (ADR-0069), but a local backend is not. */
	async #sync(): Promise<void> {
		if (this.#options.leases() !== undefined) return;
		await this.#volume.inDirectory('', async root => {
			await using directory = await open(procFdPath(root));
			orThrow(await pooled.syncfs(directory.fd), 'syncfs');
		});
	}

	/** Stages the entries, adds the barrier, and builds the manifest unless there is a conflict. */
	async #prepare(
		transaction: TransactionDirectory,
		request: TransactionRequest,
		{signal, progress}: TransactionClient,
	): Promise<PreparedTransaction> {
		const {history, leases, mirrorDirectory} = this.#options;
		debug('%d changes', request.changes.length);
		const source = await readSource(request, history.report().fileLimitBytes);
		const {states: wanted, contents} = source;
		this.#requireQuota(request, wanted);
		await this.#requireSpace([...wanted.values()], isRestoring(request));
		await transaction.create();
		const staged = await stageEntries(transaction, request, source, (done, total) => {
			signal.throwIfAborted();
			if (done % 100 === 0) progress('copying the files', done, total);
		});
		await this.#sync();
		await this.#reach('commit:staged');
		await this.#barriers.add(transaction.id, request, signal);
		const {changed, found} = await compareTree(this.#volume, request, async () => {
			const outdated = await leases()?.listOutdatedPaths();
			return outdated && compileCoverage({directory: mirrorDirectory, outdated, unproved: []});
		});
		await this.#reach('commit:compared');
		// From here on, the next holder of a lock waits at the barrier.
		await this.#options.requireLocks(request.pid);
		signal.throwIfAborted();
		if (changed.size > 0 && request.conflicts !== 'skip') return {conflicts: [...changed].sort()};
		const skipped = new Set(findAffected(request.changes, changed).map(({path}) => path));
		const getState = (path: BytePath): FileState | null =>
			found.has(path) ? decodeStatx(found.get(path)!) : null;
		const entries = request.changes
			.filter(({path}) => !skipped.has(path))
			.map(({what, path}): CommitEntry => {
				const [before, directory] = [getState(path), getParentPath(path)];
				const after =
					what === 'adjust' ? {...wanted.get(path)!, ino: before!.ino} : (staged.get(path) ?? null);
				return {
					path,
					parent: ((before === null ? staged.get(directory) : undefined) ?? getState(directory)!).ino,
					before,
					after,
				};
			});
		if (entries.length === 0) return {conflicts: [...skipped]};
		const {verb, top, author, message, exclude, pid, login, times} = request;
		const beforeMs = Math.floor((await history.now()) - history.clock.leadMs);
		const hasLinks = entries.some(({path}) => found.has(path) && countLinks(found.get(path)!) > 1);
		const note = {id: transaction.id, verb, top, author, message, changes: entries.length, beforeMs, exclude};
		return {manifest: {note, pid, login, times, hasLinks, entries}, contents, conflicts: [...skipped]};
	}

	/**
	 * Executes a decision and cleans up. A barrier is removed only after the records, so without one they exist.
	 * @param contents Given on the node that has begun the transaction.
	 */
	async #finish(
		transaction: TransactionDirectory,
		decision: TransactionDecision | null,
		contents?: SourceEntries['contents'],
	): Promise<void> {
		const {node, history} = this.#options;
		const isRecovery = contents === undefined;
		let lost = 0;
		const hasBarrier = async (): Promise<boolean> => (await this.#barriers.list()).includes(transaction.id);
		if (decision !== null && decision !== 'abort' && (await hasBarrier())) {
			const unplaced = await rollForward(transaction, decision, isRecovery, this.#reach);
			await this.#sync();
			const manifest = {
				...decision,
				entries: decision.entries.filter(({path}) => !unplaced.some(each => isWithin(path, each))),
			};
			const changes = await toHistoryChanges(
				manifest,
				history.report().fileLimitBytes,
				async path => contents?.get(path) ?? (await history.readFile(path))?.content,
			);
			await this.#reach('commit:rolled-forward');
			const atMs = this.#options.overlay().leases.now();
			if (await hasBarrier()) {
				lost = unplaced.length;
				for (const {before, after} of manifest.entries)
					this.#options
						.overlay()
						.quota.add(
							getContentSize(after) - getContentSize(before),
							Number(after !== null) - Number(before !== null),
						);
				await this.#publish(
					manifest,
					{atMs, changes, uid: manifest.login ?? 0},
					manifest.hasLinks || lost > 0,
				);
			}
			await this.#reach('commit:recorded');
		}
		// Without a decision, the directory may be new. Only its removal proves that no commit follows.
		if (decision === null) await transaction.remove(null);
		await this.#barriers.remove(transaction.id);
		await this.#reach('commit:visible');
		if (decision !== null)
			await transaction.remove(decision).catch((error: unknown) => {
				if (isRecovery && !isRetryable(error)) this.#finishedMs.set(transaction.id, this.#clock.now());
				this.#logProblem(error);
			});
		if (lost > 0) {
			const message = `transaction ${transaction.id} is incomplete: the servers have lost ${lost} of its files`;
			node.ports.log(message);
			if (!isRecovery)
				throw new HekafsError('HEKAFS_STATE_INVALID', message, {
					remedy: 'Run the command again, and then: hfs_config scrub',
				});
		}
	}

	/**
	 * Writes the records. A new top-level directory has a barrier of its own, so the root need not wait for the records of
	 * its contents.
	 * @param needsScan Whether the records omit an effect, such as the link count under another name.
	 */
	async #publish(
		manifest: TransactionManifest,
		recorded: RecordedChanges,
		needsScan: boolean,
	): Promise<void> {
		const {node, history, journal, overlay, leases} = this.#options;
		const [ring, {dropped}] = [overlay().records, journal.figures];
		const records = toJournalRecords(manifest, this.#options.mayPackRecords());
		let lastInRoot =
			onlyAddsTopDirectories(manifest) && !needsScan
				? records.findLastIndex(({path}) => getParentPath(toBytePath(path!)) === '')
				: Infinity;
		let [counter, unflushedBytes] = [0, 0];
		const flushJournal = async (): Promise<boolean> =>
			journal.flush().then(() => (journal.figures.counters.get(node.self) ?? 0) >= counter);
		for (const [i, record] of records.entries()) {
			counter = ring.nextCounter();
			if (i === 0) history.record({...recorded, counter});
			const payload = encodeRecord({...record, counter});
			ring.push(payload);
			// The ring holds many segments.
			if ((unflushedBytes += payload.length) < SEGMENT_MAX_BYTES) continue;
			unflushedBytes = 0;
			if (!(await flushJournal()) || i < lastInRoot || journal.figures.dropped !== dropped) continue;
			lastInRoot = Infinity;
			await this.#informPeers();
			await this.#barriers
				.remove(manifest.note.id, ROOT_SCOPE)
				.catch((error: unknown) => this.#logProblem(error));
			await this.#reach('commit:root-released');
		}
		const flushHistory = async (): Promise<boolean> => history.flush();
		// A full disk must not keep the barrier in place. The records then stay queued.
		const [isWritten] = await Promise.all(
			[flushJournal, flushHistory].map(async flush => pollUntil(flush, {...FLUSH, clock: this.#clock})),
		);
		if (needsScan || journal.figures.dropped !== dropped || isWritten !== true) await leases()?.invalidate();
		// The mirror of this node must not show the former files after a power cut.
		await Promise.all([this.#informPeers(), this.#options.awaitMirrorDisk?.()]);
	}

	/** A node that shows one new file and then loses quorum must know which other files its mirror lacks. */
	async #informPeers(): Promise<void> {
		const {quiescer, listPeers} = this.#options;
		await withTimeout(
			Promise.all(listPeers().map(async peer => quiescer.ask(peer, {kind: 'follow'}))),
			GRACE_MS,
			() => undefined,
			this.#clock,
		);
	}

	/** Discards a transaction unless it is committed, and completes it otherwise. */
	async #recover(transaction: TransactionDirectory): Promise<void> {
		await this.#finish(transaction, await transaction.decide('abort'));
	}

	async #search(): Promise<void> {
		const {node, isServer, overlay} = this.#options;
		const nowMs = this.#clock.now();
		const {barriers, now: sharedNow} = overlay().leases;
		const seesBarrier = barriers.scopes.length > 0 && sharedNow() - barriers.barredAtMs < SEARCH_MS;
		const isDue = seesBarrier || this.#watched.size > 0 || (isServer() && nowMs >= this.#nextSearchMs);
		if (!isDue || node.ports.gate.state !== 'open') return;
		this.#nextSearchMs = nowMs + SEARCH_MS;
		const listed =
			(await this.#monitor.withBacking(async backing =>
				backing.call('listCached', [TRANSACTIONS], {timeoutMs: SEARCH_MS}),
			)) ?? [];
		for (const [id, atMs] of this.#finishedMs)
			if (!listed.includes(id) || nowMs - atMs > CLEANUP_RETRY_MS) this.#finishedMs.delete(id);
		const ids = new Set([
			...(seesBarrier ? await this.#barriers.list() : []),
			...listed.filter(id => !this.#finishedMs.has(id)),
		]);
		for (const id of this.#watched.keys()) if (!ids.has(id)) this.#watched.delete(id);
		for (const id of ids)
			if (!this.#running.has(id)) await this.#watch(id).catch((error: unknown) => this.#logProblem(error));
	}

	async #watch(id: string): Promise<void> {
		const monitored = new TransactionDirectory(this.#monitor, id);
		const [heartbeat, seen] = [await monitored.readHeartbeat(), this.#watched.get(id)];
		if (seen?.heartbeat !== heartbeat) this.#watched.set(id, {heartbeat, sinceMs: this.#clock.now()});
		else if (this.#clock.now() - seen.sinceMs >= TAKEOVER_MS) {
			this.#watched.set(id, {heartbeat, sinceMs: this.#clock.now()});
			await monitored.sendHeartbeat();
			using _heartbeat = this.#claim(id);
			await this.#recover(new TransactionDirectory(this.#volume, id));
			this.#options.node.ports.log(`recovered the interrupted transaction ${id}`);
		}
	}

	/** Logs a problem unless it repeats the previous one, or the control loop reports it. Names no user's file. */
	#logProblem(error: unknown): void {
		const problem = `cannot finish a transaction, and will try again: ${getCauseErrno(error) ?? getErrorCode(error) ?? 'its decision file is invalid'}`;
		if (!isRetryable(error) && problem !== this.#lastProblem)
			this.#options.node.ports.log((this.#lastProblem = problem));
	}
}
