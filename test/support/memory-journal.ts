/** In-memory journal files with fault injection, and builders for records. */
import {type TimeStamps} from '../../src/system/backing/directory.ts';
import {type TailPosition} from '../../src/system/backing/tails.ts';
import {type JournalFiles} from '../../src/store/journal/ports.ts';
import {type FileState, type JournalRecord} from '../../src/store/journal/format.ts';

/** Implements the file access of the journal in memory. */
export class MemoryJournal implements JournalFiles {
	readonly files = new Map<string, Buffer>();
	readonly directories = new Set<string>();
	readonly states_ = new Map<string, FileState>();
	/** Number of `readAt` calls. */
	readCount = 0;
	#times = {atime: '0', mtime: '0'};
	/** If set, the next append writes this many bytes and then fails. */
	failAfter: number | undefined;

	async list(path: string): Promise<readonly string[] | null> {
		return this.listCached(path);
	}

	async listCached(path: string): Promise<readonly string[] | null> {
		const names = [...this.files.keys(), ...this.directories]
			.filter(each => each.startsWith(`${path}/`))
			.map(each => each.slice(path.length + 1).split('/', 1)[0]!);
		return Promise.resolve(path === '' || this.directories.has(path) ? [...new Set(names)].toSorted() : null);
	}

	async mkdir(path: string): Promise<boolean> {
		const fresh = !this.directories.has(path);
		this.directories.add(path);
		return Promise.resolve(fresh);
	}

	async append(path: string, data: Uint8Array): Promise<number> {
		const failAfter = this.failAfter;
		this.failAfter = undefined;
		const arrived = data.subarray(0, failAfter ?? data.length);
		const whole = Buffer.concat([this.files.get(path) ?? Buffer.alloc(0), arrived]);
		this.files.set(path, whole);
		return failAfter === undefined ? Promise.resolve(whole.length) : Promise.reject(new Error('no quorum'));
	}

	async readAt(path: string, offset: number, maxBytes: number): Promise<Buffer | null> {
		this.readCount++;
		return Promise.resolve(this.files.get(path)?.subarray(offset, offset + maxBytes) ?? null);
	}

	async listEach(parent: string, names: readonly string[]): Promise<ReadonlyArray<readonly string[] | null>> {
		return Promise.all(names.map(async name => this.list(`${parent}/${name}`)));
	}

	async readTails(
		parent: string,
		tails: readonly TailPosition[],
		maxBytes: number,
	): Promise<ReadonlyArray<Buffer | null>> {
		return Promise.all(
			tails.map(async ({path, offset}) => this.readAt(`${parent}/${path}`, offset, maxBytes)),
		);
	}

	async touch(_path: string, times: 'mtime' | 'both'): Promise<void> {
		const mtime = String(Number(this.#times.mtime) + 1);
		this.#times = {atime: times === 'both' ? mtime : this.#times.atime, mtime};
		return Promise.resolve();
	}

	async readTimes(): Promise<TimeStamps> {
		return Promise.resolve(this.#times);
	}

	async remove(path: string): Promise<boolean> {
		return Promise.resolve(this.files.delete(path));
	}

	async writeAtomic(path: string, data: string | Uint8Array): Promise<void> {
		this.files.set(path, Buffer.from(data));
		return Promise.resolve();
	}

	async read(path: string, maxBytes: number): Promise<Buffer | null> {
		const content = this.files.get(path) ?? null;
		if (content !== null && content.length > maxBytes)
			throw new Error(`longer than ${maxBytes} bytes: ${path}`);
		return Promise.resolve(content);
	}

	async states(paths: readonly string[]): Promise<ReadonlyArray<FileState | null>> {
		return Promise.resolve(paths.map(path => this.states_.get(path) ?? null));
	}

	async completeRemovals(): Promise<readonly Uint8Array[]> {
		return Promise.resolve([]);
	}

	async removeIfSame(path: Uint8Array, ino: string, keepsLastLink = false): Promise<boolean> {
		const name = Buffer.from(path).toString();
		if (keepsLastLink && [...this.states_.values()].filter(each => each.ino === ino).length < 2) return false;
		return Promise.resolve(this.states_.get(name)?.ino === ino && this.states_.delete(name));
	}
}

/** Builds the attributes of a small regular file. */
export const makeFileState = (overrides: Partial<FileState> = {}): FileState => ({
	ino: '00000000000000ab',
	size: 3,
	mtimeSec: 1_700_000_000,
	mtimeNsec: 5,
	mode: 0o100644,
	uid: 0,
	gid: 0,
	...overrides,
});

/** Builds a successful `write` record for `a/b`. */
export const makeJournalRecord = (
	counter: number,
	overrides: Partial<JournalRecord> = {},
): JournalRecord => ({
	counter,
	timeMs: 1_700_000_000_000 + counter,
	operation: 'write',
	path: Buffer.from('a/b'),
	to: null,
	uid: 0,
	pid: 12,
	command: 'sh',
	errno: 0,
	writes: 1,
	bytes: 3,
	after: null,
	...overrides,
});
