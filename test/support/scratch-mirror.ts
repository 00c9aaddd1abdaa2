/** A scratch directory that stands in for the mount, together with its mirror. */
import * as fs from 'node:fs';
import {tmpdir} from 'node:os';
import {join} from 'node:path';
import {setTimeout as delay} from 'node:timers/promises';
import {type ExecutionContext} from 'ava';
import {Batches} from '../../src/store/mirror/batches.ts';
import {readBatch} from '../../src/store/mirror/read-batch.ts';
import {DirtyQueue, createDirtyQueueBuffer} from '../../src/store/mirror/dirty-queue.ts';
import {MirrorUpdater, type MirrorUpdaterOptions} from '../../src/store/mirror/updater.ts';
import {PathIndex} from '../../src/store/mirror/path-index.ts';
import {TreeQuota} from '../../src/store/mirror/quota.ts';
import {getIno, getSize, MIRROR_FORMAT, MIRROR_TREE_NAME} from '../../src/store/mirror/record.ts';
import {Scan, type ScanOptions} from '../../src/store/mirror/scan.ts';
import {MirrorStore} from '../../src/store/mirror/store.ts';
import {type MirrorFile, MirrorReader} from '../../src/store/mirror/reader.ts';
import {errnoName} from '../../src/system/posix/errno.ts';
import {close} from '../../src/system/posix/files.ts';
import {STATX, S_IFDIR, getFileType} from '../../src/system/posix/statx.ts';
import {toBytePath} from '../../src/system/util/byte-path.ts';
import {systemClock} from '../../src/system/util/coalescing-clock.ts';
import {TaskRunner} from '../../src/system/util/tasks.ts';

export const FILESYSTEM = '0f9d2a4c-0000-4000-8000-000000000001';
const DEADLINE_MS = 60_000;

/** Polls until `check` returns true. @throws After one minute. */
export const until = async (what: string, check: () => boolean): Promise<void> => {
	for (const end = performance.now() + DEADLINE_MS; !check();) {
		if (performance.now() > end) throw new Error(`timed out after ${DEADLINE_MS} ms: ${what}`);
		await delay(5);
	}
};

/** A source tree and its mirror in a temporary directory, removed when the test ends. */
export class ScratchMirror {
	/** The source tree. */
	readonly tree: string;
	/** The mirror's directory. */
	readonly directory: string;
	readonly view: MirrorReader;
	readonly store: MirrorStore;
	readonly #buffer = createDirtyQueueBuffer();
	readonly ring = new DirtyQueue(this.#buffer);
	readonly index = new PathIndex();
	readonly tasks = new TaskRunner(systemClock, text => this.#t.fail(text));
	readonly #t: ExecutionContext;

	constructor(t: ExecutionContext) {
		const scratch = fs.mkdtempSync(join(tmpdir(), 'hekafs-copy-'));
		// A stopped updater may still be removing its temporary file.
		t.teardown(async () => fs.promises.rm(scratch, {recursive: true, force: true, maxRetries: 5}));
		this.#t = t;
		this.tree = join(scratch, 'mount');
		this.directory = join(scratch, 'copy');
		this.view = new MirrorReader(this.directory);
		this.store = new MirrorStore(this.directory);
		fs.mkdirSync(this.tree);
	}

	/** Returns the absolute path in the source tree. */
	at(path: string): string {
		return join(this.tree, path);
	}

	/** Returns the absolute path in the mirror's directory. */
	onDisk(path: string): string {
		return join(this.directory, MIRROR_TREE_NAME, path);
	}

	inoAt(path: string): bigint {
		return fs.lstatSync(this.at(path), {bigint: true}).ino;
	}

	/** Writes a file in the source tree, creating its parent directories. */
	write(path: string, content: string | Buffer): void {
		fs.mkdirSync(join(this.at(path), '..'), {recursive: true});
		fs.writeFileSync(this.at(path), content);
	}

	/**
	 * Returns a source of batches for which the source tree stands in for three bricks.
	 * @param deliver Can replace or delay a brick's reply, or throw. The next request follows without a pause.
	 */
	batches(
		deliver: (reply: Uint8Array, brick: number) => Uint8Array | Promise<Uint8Array> = reply => reply,
	): Batches {
		let calls = 0;
		const clock = {...systemClock, now: () => 1e6 * calls++};
		return new Batches(clock, () =>
			[0, 1, 2].map(brick => async ({paths, isFull}) => {
				const replies = readBatch(this.tree, paths, ({attributes}) => attributes);
				return deliver(isFull ? replies.full : replies.digests, brick);
			}),
		);
	}

	/** Creates a updater that is stopped when the test ends. */
	updater(options: Partial<MirrorUpdaterOptions> = {}): MirrorUpdater {
		const updater = new MirrorUpdater({
			tasks: this.tasks,
			directory: this.directory,
			quota: new TreeQuota(),
			scanEveryMs: 3_600_000,
			ring: this.#buffer,
			isHealed: () => true,
			onProblem: problem => this.#t.fail(problem),
			...options,
		});
		this.#t.teardown(async () => updater.stop());
		return updater;
	}

	/** Runs `use` on a new scan, or scans the whole tree. */
	async scan(options: Partial<ScanOptions> = {}, use?: (scan: Scan) => Promise<unknown>): Promise<Scan> {
		const {store} = this;
		await store.prepare();
		const root = fs.openSync(this.tree, 'r');
		const scan = new Scan({
			root,
			store,
			known: this.index,
			canContinue: () => true,
			isHealed: () => true,
			...options,
		});
		try {
			if (use !== undefined) await use(scan);
			else if (this.view.readMetadata() !== undefined) await scan.scanAll();
			else
				await scan.buildTree({
					format: MIRROR_FORMAT,
					filesystem: FILESYSTEM,
					checkedMs: 1,
					updatedMs: 1,
					quiet: false,
				});
			return scan;
		} finally {
			fs.closeSync(root);
		}
	}

	/** Runs `use` on a file of the mirror. @returns Its result, or the errno name if the file cannot be opened. */
	withFile<T>(path: string, use: (file: MirrorFile) => T): T | string {
		const file = this.view.open(toBytePath(Buffer.from(path)));
		if (typeof file === 'number') return errnoName(file);
		try {
			return use(file);
		} finally {
			close(file.fd);
		}
	}

	/** Reads a file from the mirror. @returns The content, or the errno name. */
	read(path: string): string {
		return this.withFile(path, file => {
			const into = Buffer.alloc(getSize(file.statx) + 1);
			const length = this.view.read(file, 0n, into);
			return length < 0 ? errnoName(length) : into.toString('latin1', 0, length);
		});
	}

	/** Describes the source tree, one line per entry: path, inode number, mode, link count, ctime and content. */
	describeSource(path = ''): string[] {
		const stat = fs.lstatSync(this.at(path), {bigint: true});
		const content = stat.isFile() ? fs.readFileSync(this.at(path), 'latin1') : '';
		const target = stat.isSymbolicLink() ? fs.readlinkSync(this.at(path)) : '';
		const names = stat.isDirectory() ? fs.readdirSync(this.at(path)).sort() : [];
		const line = [path, stat.ino, stat.mode, stat.nlink, stat.ctimeNs, content + target].join(' ');
		return [line, ...names.flatMap(name => this.describeSource(join(path, name)))];
	}

	/** Describes the mirror, in the format of `describeSource`. */
	describeMirror(path = ''): string[] {
		return [
			this.withFile(path, file => {
				const {statx} = file;
				const isDirectory = getFileType(statx) === S_IFDIR;
				const names: string[] = [];
				if (isDirectory) this.view.list(file, 0n, name => names.push(name.toString()) > 0);
				const ctimeNs =
					statx.readBigInt64LE(STATX.ctimeSec) * 1_000_000_000n +
					BigInt(statx.readUInt32LE(STATX.ctimeSec + 8));
				const attributes = [
					getIno(statx),
					statx.readUInt16LE(STATX.mode),
					statx.readUInt32LE(STATX.nlink),
					ctimeNs,
				];
				const below = names.filter(name => name !== '.' && name !== '..').sort();
				return [
					[path, ...attributes, isDirectory ? '' : this.read(path)].join(' '),
					...below.flatMap(name => this.describeMirror(join(path, name))),
				];
			}),
		].flat();
	}
}
