/** Implements `BrickAccess` with requests to the hekafsd of each config server. */
import * as z from 'zod';
import {HekafsError} from '../../system/errors.ts';
import {type NodeUuid} from '../../membership/ids.ts';
import {computeSetId, type ServerSet} from '../../membership/server-set.ts';
import {type BytePath} from '../../system/util/byte-path.ts';
import {type ListedEntry} from '../../store/mirror/listings.ts';
import {type BrickAccess} from './find-differences.ts';
import {
	beginReplySchema,
	type BrickTask,
	type Inspection,
	inspectReplySchema,
	type ListPage,
	listReplySchema,
	type ScanReply,
	scanReplySchema,
	type ScrubRecord,
	type ScrubRequest,
} from './protocol.ts';

/** Sends a request to a node, which may be the local one, and returns the unvalidated reply. */
export type SendScrubRequest = (node: NodeUuid, request: ScrubRequest, timeoutMs: number) => Promise<unknown>;

/** The deadline of a `BrickTask`. It must suffice to hash the largest file, and is below the peer API's 60 s. */
export const TASK_TIMEOUT_MS = 45_000;
/** The deadline of a request that a node answers from memory. */
export const REQUEST_TIMEOUT_MS = 8000;
/** The deadline of one page of a listing. After it, the mirror scans the mount instead. */
const LIST_TIMEOUT_MS = 15_000;
/** Half of the peer API's limit for a request. */
const BATCH_MAX_BYTES = 32 * 1024;

const splitIntoBatches = <T>(items: readonly T[]): T[][] => {
	const batches: T[][] = [];
	let bytes = Infinity;
	for (const item of items) {
		const size = Buffer.byteLength(JSON.stringify(item)) + 1;
		bytes += size;
		if (bytes > BATCH_MAX_BYTES) {
			batches.push([]);
			bytes = size;
		}
		batches.at(-1)!.push(item);
	}
	return batches;
};

const invalidReplyError = (): HekafsError =>
	new HekafsError('HEKAFS_PEER_INVALID', 'a config server sent an invalid reply to a scrub request', {
		remedy: 'Run the same version of HekaFS on all nodes.',
	});

/** The bricks of one server set. Methods throw the HekafsError of `send` or `check`, or HEKAFS_PEER_INVALID. */
export class RemoteBricks implements BrickAccess {
	readonly servers: readonly NodeUuid[];
	readonly #set: ServerSet;
	readonly #send: SendScrubRequest;
	readonly #check: () => void;

	/** @param check Called before and after each request. Throws if the scrub cannot continue. */
	constructor(set: ServerSet, send: SendScrubRequest, check: () => void) {
		this.servers = set.servers.map(({uuid}) => uuid);
		this.#set = set;
		this.#send = send;
		this.#check = check;
	}

	/** Obtains a sequence number above that of every scrub that began earlier, and the newest record. */
	async begin(): Promise<{readonly sequence: number; readonly last: ScrubRecord | undefined}> {
		const replies = await Promise.all(
			this.servers.map(async server =>
				this.#request(server, {kind: 'begin'}, beginReplySchema, REQUEST_TIMEOUT_MS),
			),
		);
		const records = replies.flatMap(({last}) => last ?? []);
		return {
			sequence: Math.max(...replies.map(({sequence}) => sequence)),
			last: records.toSorted((a, b) => b.result.sequence - a.result.sequence)[0],
		};
	}

	async scan(server: NodeUuid, after: BytePath | null, buckets: number[] | null): Promise<ScanReply> {
		return this.#runTask(server, {kind: 'scan', after, buckets}, scanReplySchema);
	}

	/** Returns one page of `listBrick`. */
	async list(server: NodeUuid, after: BytePath | null): Promise<ListPage<ListedEntry>> {
		return this.#runTask(server, {kind: 'list', after}, listReplySchema, LIST_TIMEOUT_MS);
	}

	async inspect(server: NodeUuid, paths: readonly BytePath[]): Promise<readonly Inspection[]> {
		const all: Inspection[] = [];
		for (const batch of splitIntoBatches(paths))
			all.push(
				...(await this.#runTask(server, {kind: 'inspect', paths: batch}, inspectReplySchema)).inspections,
			);
		if (all.length !== paths.length) throw invalidReplyError();
		return all;
	}

	/** Makes a server the heal source of these files. */
	async blame(server: NodeUuid, files: Extract<BrickTask, {kind: 'blame'}>['files']): Promise<void> {
		for (const batch of splitIntoBatches(files))
			await this.#runTask(server, {kind: 'blame', files: batch}, z.object({}));
	}

	async #runTask<T>(
		server: NodeUuid,
		task: BrickTask,
		schema: z.ZodType<T>,
		timeoutMs = TASK_TIMEOUT_MS + REQUEST_TIMEOUT_MS,
	): Promise<T> {
		const request = {kind: 'brick', setId: computeSetId(this.#set), task} as const;
		return this.#request(server, request, schema, timeoutMs);
	}

	async #request<T>(
		server: NodeUuid,
		request: ScrubRequest,
		schema: z.ZodType<T>,
		timeoutMs: number,
	): Promise<T> {
		this.#check();
		const parsed = schema.safeParse(await this.#send(server, request, timeoutMs));
		this.#check();
		if (!parsed.success) throw invalidReplyError();
		return parsed.data;
	}
}
