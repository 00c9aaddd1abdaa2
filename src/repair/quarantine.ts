/**
 * The quarantine: versions that lost in a split brain. Each is first kept on this server's own disk, since the filesystem may be what has
 * to be repaired, and then moved into the machinery's part of the filesystem, where every node finds it.
 */
import {randomBytes} from 'node:crypto';
import {
	closeSync,
	existsSync,
	fsyncSync,
	mkdirSync,
	openSync,
	readdirSync,
	readFileSync,
	rmSync,
	statSync,
	writeFileSync,
} from 'node:fs';
import path from 'node:path';
import {type Backing} from '../backing/backing.ts';
import {writeArchive} from '../backup/archive.ts';
import {HekafsError} from '../errors.ts';
import {type Node} from '../heal/controller-state.ts';
import {MACHINERY} from '../heal/metadata.ts';
import {encodeJson} from '../membership/decode.ts';
import {
	isItemId,
	ITEM_MAX_BYTES,
	itemId,
	outdatedItems,
	parseItem,
	type QuarantineItem,
	type QuarantineLimits,
} from './quarantine-item.ts';

const ARCHIVE_ENDING = '.tar.gz';
const ITEM_ENDING = '.json';

const syncDirectory = (directory: string): void => {
	const fd = openSync(directory, 'r');
	try {
		fsyncSync(fd);
	} finally {
		closeSync(fd);
	}
};

/** A socket belongs to the program that listens on it; tar leaves sockets out. */
const isHarmless = (message: string): boolean => /: socket ignored$/.test(message);

/** Keeps a losing version on this server's own disk. */
export class Staging {
	readonly directory: string;

	constructor(directory: string) {
		this.directory = directory;
	}

	/**
	 * Archives files as they are below `root`, with owners, modes, times and attributes. They are on the disk when this returns.
	 * @param paths each member, as bytes in latin1
	 * @throws HekafsError HEKAFS_NO_SPACE, HEKAFS_PROGRAM_MISSING; HEKAFS_PROGRAM_FAILED when anything is missing in the archive
	 */
	async keep(
		root: string,
		paths: readonly string[],
		about: Omit<QuarantineItem, 'format' | 'id' | 'time' | 'bytes'>,
		signal: AbortSignal,
	): Promise<string> {
		mkdirSync(this.directory, {recursive: true, mode: 0o700});
		const now = new Date();
		const id = itemId(now, randomBytes(2).toString('hex'));
		const archive = this.archiveOf(id);
		const fd = openSync(archive, 'wx', 0o600);
		try {
			const said = await writeArchive({
				root,
				paths,
				compression: 'gzip',
				fd,
				signal,
				onBytes: () => undefined,
			});
			const missing = said.split('; ').filter(message => message !== '' && !isHarmless(message));
			if (missing.length > 0)
				throw new HekafsError('HEKAFS_PROGRAM_FAILED', `a version can't be kept: ${missing.join('; ')}`);
			fsyncSync(fd);
		} catch (error) {
			rmSync(archive, {force: true});
			throw error;
		} finally {
			closeSync(fd);
		}
		const item: QuarantineItem = {
			...about,
			format: 1,
			id,
			time: now.toISOString(),
			bytes: statSync(archive).size,
		};
		const file = path.join(this.directory, `${id}${ITEM_ENDING}`);
		writeFileSync(file, encodeJson(item), {flag: 'wx', mode: 0o600, flush: true});
		syncDirectory(this.directory);
		return id;
	}

	archiveOf(id: string): string {
		return path.join(this.directory, `${id}${ARCHIVE_ENDING}`);
	}

	/** The versions that still have to be moved into the filesystem, oldest first. */
	items(): readonly QuarantineItem[] {
		// Asked every second, and as a rule there is none: an error costs more than the look.
		if (!existsSync(this.directory)) return [];
		let names: readonly string[];
		try {
			names = readdirSync(this.directory).sort();
		} catch {
			return [];
		}
		return names
			.filter(name => name.endsWith(ITEM_ENDING) && isItemId(name.slice(0, -ITEM_ENDING.length)))
			.flatMap(name => parseItem(readFileSync(path.join(this.directory, name))) ?? []);
	}

	remove(id: string): void {
		rmSync(path.join(this.directory, `${id}${ITEM_ENDING}`), {force: true});
		rmSync(this.archiveOf(id), {force: true});
	}
}

const DIRECTORY = MACHINERY.quarantine;
const limit = {timeoutMs: 10_000};
const CHUNK_BYTES = 1 << 20;
/** How often old versions are removed. */
const PRUNE_MS = 3_600_000;

const archiveOf = (id: string): string => `${DIRECTORY}/${id}${ARCHIVE_ENDING}`;
const itemOf = (id: string): string => `${DIRECTORY}/${id}${ITEM_ENDING}`;

const publishedItems = async (backing: Backing): Promise<readonly QuarantineItem[]> => {
	const names = (await backing.call('list', [DIRECTORY], limit)) ?? [];
	const items: QuarantineItem[] = [];
	for (const name of names.filter(each => each.endsWith(ITEM_ENDING))) {
		const bytes = await backing.call('read', [`${DIRECTORY}/${name}`, ITEM_MAX_BYTES], limit);
		const item = bytes === null ? undefined : parseItem(bytes);
		if (item !== undefined) items.push(item);
	}
	return items;
};

/** Removes the description first, so that no listed version lacks its archive. */
const removeItem = async (backing: Backing, id: string): Promise<void> => {
	await backing.call('remove', [itemOf(id)], limit);
	await backing.call('remove', [archiveOf(id)], limit);
};

/** The versions in the machinery's part of the filesystem, and those that this server has not moved there yet. */
export class Quarantine {
	readonly #node: Node;
	readonly #staging: Staging;
	readonly #limits: QuarantineLimits;
	#pruneAtMs = 0;
	/** The items that were too old or too many an hour ago: the clock may be wrong for a moment. */
	#outdated: ReadonlySet<string> = new Set();

	constructor(node: Node, staging: Staging, limits: QuarantineLimits) {
		this.#node = node;
		this.#staging = staging;
		this.#limits = limits;
	}

	/**
	 * Moves the versions kept on this server's disk into the filesystem, and removes those that are too old or too many. Does nothing while
	 * writes are refused. Rejects when the filesystem fails; the next turn does the rest.
	 */
	async turn(): Promise<void> {
		const waiting = this.#staging.items();
		const isToPrune = performance.now() >= this.#pruneAtMs;
		if (waiting.length === 0 && !isToPrune) return;
		const {state, generation} = this.#node.ports.gate.view();
		// Writes only through the mount for which the gate is open (P1).
		if (state !== 'open' || generation !== this.#node.current?.generation) return;
		const backing = this.#backing();
		for (const item of waiting) {
			await this.#publish(backing, item);
			this.#staging.remove(item.id);
		}
		// The settings of one node count.
		if (!isToPrune || this.#node.current.set?.servers[0]?.uuid !== this.#node.self) return;
		const outdated = outdatedItems(await publishedItems(backing), Date.now(), this.#limits);
		for (const id of outdated) if (this.#outdated.has(id)) await removeItem(backing, id);
		this.#outdated = new Set(outdated);
		this.#pruneAtMs = performance.now() + PRUNE_MS;
	}

	/** All versions, oldest first, with those that this server has not moved into the filesystem yet. */
	async list(): Promise<readonly QuarantineItem[]> {
		const items = new Map(this.#staging.items().map(item => [item.id, item]));
		for (const item of await publishedItems(this.#backing())) items.set(item.id, item);
		return [...items.values()].sort((a, b) => (a.id < b.id ? -1 : 1));
	}

	/**
	 * Passes the archive of a version to `onPiece`, piece by piece.
	 * @throws HekafsError HEKAFS_REFUSED when there is no such version
	 */
	async read(id: string, onPiece: (piece: Uint8Array) => void): Promise<QuarantineItem> {
		const item = (await this.list()).find(each => each.id === id);
		if (item === undefined)
			throw new HekafsError('HEKAFS_REFUSED', `there is no '${id}' in the quarantine`, {
				remedy: 'List what there is with: hfs_config quarantine list',
			});
		if (this.#staging.items().some(each => each.id === id)) {
			onPiece(readFileSync(this.#staging.archiveOf(id)));
			return item;
		}
		for (let offset = 0; offset < item.bytes;) {
			const piece = await this.#backing().call('readAt', [archiveOf(id), offset, CHUNK_BYTES], limit);
			if (piece === null || piece.length === 0)
				throw new HekafsError('HEKAFS_STATE_INVALID', `the archive of ${id} is not whole`);
			onPiece(piece);
			offset += piece.length;
		}
		return item;
	}

	/**
	 * Removes versions for good.
	 * @returns how many there were
	 */
	async purge(ids: readonly string[]): Promise<number> {
		const known = new Set((await this.list()).map(({id}) => id));
		const chosen = ids.filter(id => isItemId(id) && known.has(id));
		for (const id of chosen) {
			this.#staging.remove(id);
			await removeItem(this.#backing(), id);
		}
		return chosen.length;
	}

	#backing(): Backing {
		const backing = this.#node.current?.backingOf('quarantine');
		if (backing !== undefined) return backing;
		throw new HekafsError('HEKAFS_MOUNT_LOST', 'the config filesystem is not mounted', {
			remedy: 'Look with: hfs_config status',
		});
	}

	/** Writes the description last: without it, a version that was cut off does not count and is written again. */
	async #publish(backing: Backing, item: QuarantineItem): Promise<void> {
		for (const path of [MACHINERY.directory, DIRECTORY]) await backing.call('mkdir', [path, 0o700], limit);
		const archive = archiveOf(item.id);
		await backing.call('remove', [archive], limit);
		const content = readFileSync(this.#staging.archiveOf(item.id));
		for (let at = 0; at < content.length; at += CHUNK_BYTES)
			await backing.call('append', [archive, content.subarray(at, at + CHUNK_BYTES), 0o600], limit);
		await backing.call('sync', [archive], limit);
		await backing.call('writeAtomic', [itemOf(item.id), Buffer.from(encodeJson(item)), 0o600], limit);
	}
}
