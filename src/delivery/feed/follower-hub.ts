/** The followers that are connected to this member: their streams, their reports, and the questions to them. */
import {createHash} from 'node:crypto';
import {LRUCache} from 'lru-cache';
import {type FollowerQuestion, type ListedFollower} from '../rollout/protocol.ts';
import {COMMITS_MAX} from '../rollout/commit-results.ts';
import {type NodeUuid} from '../../membership/ids.ts';
import {type Commit, type CommitSource, mergeChanges, type TreeSource} from '../../store/watch/source.ts';
import {HekafsError, DisclosedError} from '../../system/errors.ts';
import {times} from '../../system/times.ts';
import {type BytePath, findCommonAncestor, isWithin, listOutermost} from '../../system/util/byte-path.ts';
import {type Task, TaskEvent} from '../../system/util/tasks.ts';
import {type HookQuestion, identifyFollower} from './protocol.ts';
import {type FollowerRequest} from '../rollout/endpoints.ts';
import {encodeNotice} from './feed-state.ts';
import {Feed, type FeedOptions} from './feed.ts';
import {FORGET_MS, intersectPaths} from '../rollout/turn-table.ts';

/** A follower that has accepted no data for this long loses its stream, which would retain an old state. */
const STALLED_MS = 60_000;
/** A large file is sent in pieces, so that its progress shows, and the member encrypts and buffers one piece at a time. */
const PIECE_BYTES = 64 * 1024;
/** A feed outlives its last follower by this time, so that a follower that returns gets only the changes. */
const FEED_LINGER_MS = 60_000;
/**
 * A holder chooses its followers' identities and reports. These limits keep one grant from filling the member's memory,
 * or the reply that lists the followers of all grants to another member.
 */
export const FOLLOWERS_PER_GRANT_MAX = 4096;
const REPORT_BYTES_PER_GRANT_MAX = 2 * 2 ** 20;

/** What followers need of their grant; see src/grants/grant.ts. */
export interface FollowedGrant {
	readonly id: string;
	readonly name: string;
	readonly read: readonly BytePath[];
}

/** The authenticated sender of a request; see `GrantContext`. */
export interface FollowerContext {
	readonly grant: FollowedGrant;
	readonly machine: string;
	readonly address: string;
	readonly signal: AbortSignal;
}

/** One open stream. */
interface Stream {
	readonly feed: Feed;
	/** The rest of the batch that is being sent, last chunk first. */
	chunks: Buffer[];
	sentMs: number;
	/** See `ListedFollower.progress`. */
	progress: number;
	/** The IDs of the questions that wait for the feed. That time is not the follower's silence. */
	readonly unsynced: Set<string>;
	/** Those that have not been sent yet. */
	questions: HookQuestion[];
	needsHeartbeat: boolean;
	/** Ends the stream. */
	error?: Error;
	wake(): void;
}

interface KnownFollower {
	readonly id: NodeUuid;
	readonly name: string;
	readonly grant: FollowedGrant;
	stream: Stream | undefined;
	/** See `ListedFollower`. */
	readonly connectedMs: number;
	hasLeft: boolean;
	report: Pick<ListedFollower, 'release' | 'problem' | 'hooks' | 'mayHaveHooks'>;
	/** The size of its largest report. */
	reportBytes: number;
	/** By the ID that the follower knows. */
	readonly answers: Map<string, ListedFollower['answer']>;
	/** When its stream has ended, or it was asked, if it has been silent since. */
	silentSinceMs: number | undefined;
}

export interface FollowerHubOptions extends FeedOptions {
	readonly self: NodeUuid;
	readonly source: Pick<TreeSource, 'watch' | 'getMount'> & CommitSource;
	/** Returns the grants that are neither revoked nor expired. */
	readonly listGrants: () => readonly FollowedGrant[];
	/** Called before a follower gets a state that has private files. Never rejects. */
	readonly recordRead?: (context: FollowerContext) => Promise<void>;
}

export class FollowerHub {
	/** Fires when a follower has connected, reported or disconnected. */
	readonly changed = new TaskEvent();
	readonly #options: FollowerHubOptions;
	/** By their directories. */
	readonly #feeds = new Map<string, {readonly feed: Feed; readonly streams: Set<Stream>; usedMs: number}>();
	readonly #followers = new Map<NodeUuid, KnownFollower>();
	/** The changed paths, by transaction. */
	readonly #transactions = new LRUCache<string, Map<BytePath, boolean>>({max: COMMITS_MAX});
	/** By question: the wait for the commits, and the path that concerns each grant. */
	readonly #questions = new LRUCache<
		string,
		{read: Promise<unknown>; paths: Map<string, BytePath | undefined>}
	>({max: COMMITS_MAX});
	readonly #ticks: Task;
	#quorumMs = 0;

	constructor(options: FollowerHubOptions) {
		this.#options = options;
		const atLeastEveryMs = (): number =>
			this.hasFeeds || this.#followers.size > 0 ? times.followerHeartbeatMs : Infinity;
		this.#ticks = options.tasks.run('send heartbeats to followers', {atLeastEveryMs}, () => this.#tick());
		options.source.onCommit(commit => this.#addCommit(commit));
	}

	get hasFeeds(): boolean {
		return this.#feeds.size > 0;
	}

	/**
	 * Streams batches until the signal aborts. A follower that reads slowly skips states.
	 * @throws HekafsError if this member cannot keep the files current, or the grant has too many followers.
	 */
	async *stream(
		{instance, release: base}: FollowerRequest<'follow'>,
		context: FollowerContext,
	): AsyncGenerator<Buffer> {
		const {signal} = context;
		const shared = this.#openFeed(listOutermost(context.grant.read));
		const {feed} = shared;
		const stream: Stream = {
			feed,
			chunks: [],
			sentMs: this.#now(),
			progress: 0,
			unsynced: new Set(),
			questions: [],
			needsHeartbeat: true,
			wake: () => undefined,
		};
		const follower = instance === undefined ? undefined : this.#register(instance, context, stream);
		const wake = (): void => stream.wake();
		const unsubscribe = feed.changed.subscribe(wake);
		shared.streams.add(stream);
		signal.addEventListener('abort', wake);
		try {
			await feed.sync();
			/** The questions from before the last batch. They precede the next, or a busy file could delay them for ever. */
			let due: readonly HookQuestion[] = [];
			let sentRelease = feed.state.release;
			for (let version = base; !signal.aborted;) {
				if (stream.error !== undefined) throw stream.error;
				if (stream.chunks.length > 0) {
					yield this.#takePiece(stream, follower);
				} else if (version !== feed.state.version && due.length === 0) {
					[due, sentRelease] = [stream.questions, feed.state.release];
					[stream.chunks, version, stream.needsHeartbeat] = [
						feed.encodeBatch(version).toReversed(),
						feed.state.version,
						false,
					];
					if (feed.state.hasPrivateFiles) await this.#options.recordRead?.(context);
				} else if (stream.needsHeartbeat || stream.questions.length > 0) {
					const questions = version === feed.state.version ? stream.questions : due;
					stream.questions = stream.questions.filter(each => !questions.includes(each));
					[stream.chunks, stream.needsHeartbeat, due] = [
						[encodeNotice({release: sentRelease, questions})],
						false,
						[],
					];
				} else await new Promise<void>(resolve => (stream.wake = resolve));
			}
		} finally {
			unsubscribe();
			signal.removeEventListener('abort', wake);
			shared.streams.delete(stream);
			shared.usedMs = this.#now();
			if (follower?.stream === stream)
				[follower.stream, follower.silentSinceMs] = [undefined, follower.silentSinceMs ?? this.#now()];
			this.changed.emit();
		}
	}

	/** Sends a follower a heartbeat now, at which its waiting hooks ask for their turns. */
	sendHeartbeat(id: NodeUuid): void {
		const stream = this.#followers.get(id)?.stream;
		if (stream === undefined) return;
		stream.needsHeartbeat ||= this.#options.source.getMount() !== undefined && !stream.feed.isFailing;
		stream.wake();
	}

	/** Records what a follower says about itself. @throws DisclosedError HEKAFS_BUSY */
	addReport(request: FollowerRequest<'report'>, {grant, machine}: FollowerContext): void {
		const {instance, answers, isLeaving, ...report} = request;
		const follower = this.#followers.get(identifyFollower(grant.id, machine, instance));
		if (follower === undefined) return;
		const growth = Buffer.byteLength(JSON.stringify(request)) - follower.reportBytes;
		if (growth > 0) {
			const used = this.#listOfGrant(grant).reduce((sum, each) => sum + each.reportBytes, 0);
			if (used + growth > REPORT_BYTES_PER_GRANT_MAX)
				throw new DisclosedError('HEKAFS_BUSY', 'the reports of the grant are too large');
			follower.reportBytes += growth;
		}
		follower.report = report;
		follower.hasLeft ||= isLeaving === true;
		this.changed.emit();
		for (const {id, answer} of answers) if (follower.answers.has(id)) follower.answers.set(id, answer);
		follower.silentSinceMs = follower.stream === undefined ? this.#now() : undefined;
	}

	/** Lists the followers. A question is sent once to each follower that it concerns, after the present files. */
	async list(question?: FollowerQuestion): Promise<ListedFollower[]> {
		const followers = [...this.#followers.values()];
		if (question === undefined || followers.length === 0) return followers.map(each => this.#describe(each));
		const {id, kind, only, run} = question;
		const known = this.#questions.get(id) ?? {
			read:
				kind === 'transaction'
					? this.#options.source.flushCommits().catch(() => undefined)
					: Promise.resolve(),
			paths: new Map<string, BytePath | undefined>(),
		};
		this.#questions.set(id, known);
		await known.read;
		return followers.flatMap(follower => {
			const {grant, report} = follower;
			if (!known.paths.has(grant.id))
				known.paths.set(grant.id, this.#findConcernedPath(question, grant.read));
			const path = known.paths.get(grant.id);
			const lacksHook = run !== undefined && !report.hooks.some(({name}) => name === run.hook);
			if (path === undefined || (only === undefined ? lacksHook : only !== follower.id)) return [];
			// The same on every member, so that a follower that fails over continues with its results.
			const ownId = createHash('sha256').update(`${id} ${grant.id}`).digest('base64');
			this.#ask(follower, {id: ownId, run, path: kind === 'files' || run !== undefined ? undefined : path});
			return [{...this.#describe(follower), answer: follower.answers.get(ownId)}];
		});
	}

	/** Sends heartbeats, ends the streams that are stalled or cannot be kept current, and forgets what is gone. */
	#tick(): void {
		const [nowMs, hasQuorum] = [this.#now(), this.#options.source.getMount() !== undefined];
		const isCutOff = !hasQuorum && nowMs - this.#quorumMs > times.turnLostMs;
		if (hasQuorum) this.#quorumMs = nowMs;
		for (const [key, {feed, streams, usedMs}] of this.#feeds) {
			for (const stream of streams) {
				if (isCutOff || feed.hasFailed)
					this.#end(stream, new HekafsError('HEKAFS_MOUNT_LOST', 'cannot read the files'));
				else if (stream.chunks.length > 0 && nowMs - stream.sentMs > STALLED_MS)
					this.#end(stream, new HekafsError('HEKAFS_TIMEOUT', 'the follower reads too slowly'));
				stream.needsHeartbeat ||= hasQuorum && !feed.isFailing;
				stream.wake();
			}
			if (streams.size > 0 || nowMs - usedMs < FEED_LINGER_MS) continue;
			feed.stop();
			this.#feeds.delete(key);
		}
		const valid = new Set(this.#options.listGrants().map(({id}) => id));
		for (const {id, grant, stream, silentSinceMs, hasLeft} of this.#followers.values()) {
			// A follower that is being restarted returns in time to take part in a deployment.
			const keepMs = hasLeft ? times.turnLostMs : FORGET_MS;
			if (stream === undefined && (!valid.has(grant.id) || nowMs - silentSinceMs! > keepMs))
				this.#followers.delete(id);
		}
	}

	#addCommit({id, paths}: Commit): void {
		if (this.#options.listGrants().length === 0) return;
		for (const {feed} of this.#feeds.values())
			if (intersectPaths([...paths.keys()], feed.directories).length > 0) feed.noteDeployment();
		this.#transactions.set(id, mergeChanges(this.#transactions.get(id), paths));
	}

	#listOfGrant({id}: FollowedGrant): KnownFollower[] {
		return [...this.#followers.values()].filter(({grant}) => grant.id === id);
	}

	#now(): number {
		return this.#options.tasks.clock.now();
	}

	#openFeed(directories: readonly BytePath[]) {
		if (!this.hasFeeds) this.#ticks.wake();
		const key = directories.join('\0');
		const findShared = (path: BytePath) => [...this.#feeds.values()].map(({feed}) => feed.findEntry(path));
		const shared = this.#feeds.get(key) ?? {
			feed: new Feed(directories, this.#options, findShared),
			streams: new Set<Stream>(),
			usedMs: 0,
		};
		this.#feeds.set(key, shared);
		return shared;
	}

	#register(instance: string, {grant, machine}: FollowerContext, stream: Stream): KnownFollower {
		const id = identifyFollower(grant.id, machine, instance);
		const before = this.#followers.get(id);
		if (before?.stream !== undefined)
			this.#end(before.stream, new HekafsError('HEKAFS_BUSY', 'the follower has connected again'));
		const siblings = before === undefined ? this.#listOfGrant(grant) : [];
		if (siblings.length >= FOLLOWERS_PER_GRANT_MAX) {
			const gone = siblings.find(each => each.stream === undefined);
			if (gone === undefined) throw new DisclosedError('HEKAFS_BUSY', 'the grant has too many followers');
			this.#followers.delete(gone.id);
		}
		const follower: KnownFollower = {
			id,
			name: machine === grant.name ? machine : `${grant.name}@${machine}`,
			grant,
			stream,
			connectedMs: Date.now(),
			hasLeft: false,
			report: {release: null, problem: null, hooks: [], ...before?.report, mayHaveHooks: true},
			reportBytes: before?.reportBytes ?? 0,
			answers: new Map(),
			silentSinceMs: undefined,
		};
		this.#followers.set(id, follower);
		this.changed.emit();
		return follower;
	}

	/**
	 * Removes the next piece from a stream. The follower has then read all but a few seconds of the earlier ones (see
	 * receive-window.ts), so it is not silent, although it cannot answer a question that waits behind them.
	 */
	#takePiece(stream: Stream, follower: KnownFollower | undefined): Buffer {
		let piece = stream.chunks.pop()!;
		if (piece.length > PIECE_BYTES) {
			stream.chunks.push(piece.subarray(PIECE_BYTES));
			piece = piece.subarray(0, PIECE_BYTES);
		}
		stream.sentMs = this.#now();
		if (stream.questions.length > 0 && follower?.silentSinceMs !== undefined) {
			stream.progress += piece.length;
			follower.silentSinceMs = stream.sentMs;
		}
		return piece;
	}

	#end(stream: Stream, error: Error): void {
		[stream.error, stream.chunks] = [error, []];
		stream.wake();
	}

	/** Returns the deepest path that contains what a question concerns of some directories, if anything. */
	#findConcernedPath(
		{id, kind, path}: FollowerQuestion,
		directories: readonly BytePath[],
	): BytePath | undefined {
		const changed = kind === 'transaction' ? this.#transactions.get(id) : undefined;
		const relevant = [...(changed ?? [[path, true] as const])].flatMap(([each, isDeep]) =>
			isDeep || directories.some(directory => isWithin(each, directory)) ? [each] : [],
		);
		const paths = intersectPaths(relevant, directories);
		return paths.length === 0 ? undefined : findCommonAncestor(paths);
	}

	#ask(follower: KnownFollower, question: HookQuestion): void {
		const {stream, answers} = follower;
		if (stream === undefined) return;
		if (answers.has(question.id)) {
			const isOwed = !stream.unsynced.has(question.id) && answers.get(question.id)?.isComplete !== true;
			if (isOwed) follower.silentSinceMs ??= this.#now();
			return;
		}
		stream.unsynced.add(question.id);
		answers.set(question.id, undefined);
		for (const id of [...answers.keys()].slice(0, -COMMITS_MAX)) answers.delete(id);
		stream.feed
			.sync()
			.finally(() => stream.unsynced.delete(question.id))
			.then(
				() => {
					stream.questions = [...stream.questions, question].slice(-COMMITS_MAX);
					stream.wake();
				},
				() => answers.delete(question.id),
			);
	}

	#describe({
		id,
		name,
		grant,
		stream,
		report,
		silentSinceMs,
		connectedMs,
		hasLeft,
	}: KnownFollower): ListedFollower {
		const silenceMs = Math.round(this.#now() - (silentSinceMs ?? this.#now()));
		// A follower that cannot store its files has no stream between its attempts.
		const isGone = (stream === undefined && report.problem === null) || silenceMs >= times.turnLostMs;
		return {
			...report,
			id,
			name,
			grant: grant.id,
			directories: grant.read,
			member: this.#options.self,
			goneMs: isGone ? silenceMs : null,
			progress: stream?.progress,
			isCurrent: stream?.feed.isPresentRelease(report.release) === true,
			hasDeployments: stream?.feed.hasDeployments(report.release) === true,
			connectedMs,
			hasLeft,
		};
	}
}
