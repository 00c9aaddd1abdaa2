/**
 * The audit log's entries about private content that holders have received. Each member appends JSON lines to its own file
 * in the volume. They are no journal records, so they cause no work on other nodes, and evict no record of a change.
 */
import pLimit from 'p-limit';
import * as z from 'zod';
import {type ReadLog} from '../cluster/api/control-handlers.ts';
import {decodeJson} from '../membership/decode.ts';
import {type FollowerContext} from '../delivery/feed/follower-hub.ts';
import {type NodeUuid, parseNodeUuid} from '../membership/ids.ts';
import {shareFairly} from '../system/util/fair-share.ts';
import {type ReadLine} from '../store/audit.ts';
import {whenReadable} from '../store/availability.ts';
import {type BackingCalls, confirmMissing} from '../system/backing/backing.ts';
import {times} from '../system/times.ts';
import {GRANT_PREFIX} from '../system/util/accounts.ts';
import {assumeBytePath, type BytePath, splitNames} from '../system/util/byte-path.ts';
import {type Task, type TaskRunner} from '../system/util/tasks.ts';

const DIRECTORY = '.hekafs/reads';
/** A larger file is reduced to half of this size. */
const FILE_BYTES = 4 << 20;
/** The paths of one entry together. */
const PATHS_BYTES = 8192;
/** The entries of one append, which so stay well below FILE_BYTES. */
const APPEND_MAX = 100;
const DAY_MS = 86_400_000;
/** A holder chooses the names of its machines, so only this many of each grant get an entry in a day. */
export const MACHINES_PER_DAY = 20;

const entrySchema = z.object({
	timeMs: z.int().min(0).max(8.64e15),
	author: z.string(),
	verb: z.string(),
	paths: z.array(z.string().transform(assumeBytePath)).readonly(),
	pid: z.number().optional(),
	/** Only of a follower: the ID of its grant. */
	grant: z.string().optional(),
});
type StoredRead = z.output<typeof entrySchema>;

type FollowerRead = Pick<FollowerContext, 'grant' | 'machine'> & {readonly timeMs: number};

/** By grant ID and author: the time of the entry of each follower. */
type RecordedFollowers = Map<string, Map<string, number>>;

/** The line break comes first, so that an append that was cut short damages no other entry. */
const encodeEntry = (entry: StoredRead): string => `\n${JSON.stringify(entry)}`;

/** Skips damaged lines. */
const decodeEntries = (lines: readonly string[]): StoredRead[] =>
	lines.flatMap(line => {
		const decoded = decodeJson(Buffer.from(line), entrySchema, Infinity);
		return decoded.ok ? [decoded.value] : [];
	});

const readLines = async (files: BackingCalls, node: NodeUuid): Promise<readonly string[]> => {
	const bytes = await files.read(`${DIRECTORY}/${node}`, 4 * FILE_BYTES);
	if (bytes === null) await confirmMissing(files, `${DIRECTORY}/${node}`);
	return bytes?.toString().split('\n') ?? [];
};

/** Replaces the deepest paths by their directories, until all fit into an entry. */
const shortenPaths = (paths: readonly BytePath[]): readonly BytePath[] => {
	const unique = [...new Set(paths)];
	if (unique.reduce((sum, {length}) => sum + length + 1, 0) <= PATHS_BYTES) return unique;
	const names = unique.map(splitNames);
	const depth = names.reduce((most, {length}) => Math.max(most, length), 0);
	return shortenPaths(names.map(each => assumeBytePath(each.slice(0, depth - 1).join('/'))));
};

/** Shares the space among grants, and then among paths, so that a reader in a loop evicts only its own repetitions. */
const selectRetained = (entries: readonly StoredRead[], limitBytes: number): readonly StoredRead[] => {
	const candidates = entries.toReversed().map(entry => ({
		entry,
		bytes: Buffer.byteLength(encodeEntry(entry)),
		keys: [entry.author.split(' ', 1)[0]!, entry.paths.join('\0')],
	}));
	const retained = new Set(shareFairly(candidates, limitBytes).map(({entry}) => entry));
	return entries.filter(entry => retained.has(entry));
};

/** Adds an entry if it is a follower's, and returns `recorded`. */
const remember = (recorded: RecordedFollowers, {grant, author, timeMs}: StoredRead): RecordedFollowers => {
	if (grant !== undefined) recorded.getOrInsertComputed(grant, () => new Map()).set(author, timeMs);
	return recorded;
};

/** Returns undefined if the follower needs no entry. */
const chooseAuthor = (
	recorded: RecordedFollowers | undefined,
	{grant, machine, timeMs}: FollowerRead,
): string | undefined => {
	const recent = recorded?.get(grant.id) ?? new Map<string, number>();
	for (const [author, atMs] of recent) if (Math.abs(timeMs - atMs) >= DAY_MS) recent.delete(author);
	const [own, shared] = [machine, 'further machines'].map(name => `${GRANT_PREFIX}${grant.name} (${name})`);
	const author = recent.has(own!) || recent.size < MACHINES_PER_DAY ? own! : shared!;
	return recent.has(author) ? undefined : author;
};

export interface PrivateReadsOptions {
	readonly self: NodeUuid;
	readonly tasks: TaskRunner;
	/** Returns the mounted volume, if any. */
	readonly getFiles: () => BackingCalls | undefined;
	/** See `GrantRegistry.openForWriting`. */
	readonly openForWriting: () => Promise<BackingCalls>;
	readonly fileBytes?: number;
}

export class PrivateReads implements ReadLog {
	readonly #options: PrivateReadsOptions;
	readonly #lock = pLimit(1);
	readonly #task: Task;
	/** Read from the file at first, so that a restart adds no entry. */
	#recorded: RecordedFollowers | undefined;
	/** The followers that are waiting for their entry, by the grant's ID and the machine. */
	readonly #pending = new Map<string, Map<string, FollowerRead>>();

	constructor(options: PrivateReadsOptions) {
		this.#options = options;
		this.#task = options.tasks.run('record the reads of followers', {atLeastEveryMs: Infinity}, async () =>
			this.#writePending(),
		);
	}

	/** Stores the entry of a command. @throws As `GrantRegistry.add`. */
	async addCommand({paths, ...read}: Omit<StoredRead, 'timeMs' | 'grant'>): Promise<void> {
		const entry = {timeMs: Date.now(), ...read, paths: shortenPaths(paths)};
		await this.#append(await this.#options.openForWriting(), [entry]);
	}

	/**
	 * Stores an entry for a follower, unless it has one from the last day. A full disk must not keep a service from its
	 * files, so a failed write is repeated in the background. Never rejects.
	 */
	async addFollower({grant, machine}: Pick<FollowerContext, 'grant' | 'machine'>): Promise<void> {
		const read = {grant, machine, timeMs: Date.now()};
		if (chooseAuthor(this.#recorded, read) === undefined) return;
		const waiting = this.#pending.getOrInsertComputed(grant.id, () => new Map());
		if (waiting.size <= MACHINES_PER_DAY) waiting.getOrInsert(machine, read);
		await this.#task.runNow();
	}

	openCursor(): () => Promise<ReadonlyArray<readonly ReadLine[]>> {
		let seen = new Map<NodeUuid, {readonly stamp: string; readonly lines: ReadonlySet<string>}>();
		const readNew = async (files: BackingCalls): Promise<ReadonlyArray<readonly ReadLine[]>> => {
			const names = await files.list(DIRECTORY);
			if (names === null) await confirmMissing(files, DIRECTORY);
			const [next, all] = [new Map(seen), [] as ReadLine[][]];
			for (const node of (names ?? []).flatMap(name => parseNodeUuid(name) ?? [])) {
				const [before, stats] = [seen.get(node), await files.stat(`${DIRECTORY}/${node}`)];
				const stamp = `${stats?.ino} ${stats?.size}`;
				if (stamp === before?.stamp) continue;
				const lines = await readLines(files, node);
				next.set(node, {stamp, lines: new Set(lines)});
				const entries = decodeEntries(lines.filter(line => before?.lines.has(line) !== true));
				all.push(entries.map(entry => ({...entry, kind: 'read', node})));
			}
			seen = next;
			return all;
		};
		const {getFiles, tasks} = this.#options;
		return async () => whenReadable(getFiles, readNew, tasks.clock.now() + times.stuckMs, tasks.clock);
	}

	/** Followers that connect at once share an append, which costs about 30 requests. */
	async #writePending(): Promise<void> {
		while (this.#pending.size > 0) {
			const files = await this.#options.openForWriting();
			this.#recorded ??= decodeEntries(await readLines(files, this.#options.self)).reduce(
				remember,
				new Map(),
			);
			const reads = [...this.#pending.values()].flatMap(each => [...each.values()]).slice(0, APPEND_MAX);
			// A follower must wait for an entry that is not stored yet.
			const recorded = structuredClone(this.#recorded);
			const entries = reads.flatMap(read => {
				const [{grant, timeMs}, author] = [read, chooseAuthor(recorded, read)];
				if (author === undefined) return [];
				const entry = {timeMs, author, verb: 'follow', paths: shortenPaths(grant.read), grant: grant.id};
				remember(recorded, entry);
				return [entry];
			});
			if (entries.length > 0) await this.#append(files, entries);
			this.#recorded = recorded;
			for (const {grant, machine} of reads) {
				const waiting = this.#pending.get(grant.id)!;
				waiting.delete(machine);
				if (waiting.size === 0) this.#pending.delete(grant.id);
			}
		}
	}

	async #append(files: BackingCalls, entries: readonly StoredRead[]): Promise<void> {
		const {self, fileBytes = FILE_BYTES} = this.#options;
		const file = `${DIRECTORY}/${self}`;
		await this.#lock(async () => {
			const stats = await files.stat(file);
			if (stats === null) await files.mkdir(DIRECTORY, 0o700);
			else if (stats.size > fileBytes) {
				const retained = selectRetained(decodeEntries(await readLines(files, self)), fileBytes / 2);
				await files.writeAtomic(file, retained.map(encodeEntry).join(''), 0o600);
			}
			await files.append(file, Buffer.from(entries.map(encodeEntry).join('')), 0o600);
			await files.closeAppended();
		});
	}
}
