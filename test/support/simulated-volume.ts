/**
 * The volume of the data plane's simulation, and a node's connection to it. It is one consistent copy: bricks and heals
 * are left to test/support/simulated-cluster.ts. The announcements and the journals are in memory. The tree and the
 * transactions are in a tmpfs, because transactions make system calls. Each call of a `Backing` is atomic.
 */
import assert from 'node:assert/strict';
import * as fs from 'node:fs';
import {dirname, join} from 'node:path';
import pLimit from 'p-limit';
import {toScannedFile} from '../../src/store/tree/scan.ts';
import {type WritersDirectory} from '../../src/store/lease/writers-directory.ts';
import {normalizeStatx} from '../../src/store/mirror/record.ts';
import {TRANSACTIONS} from '../../src/store/transaction/directory.ts';
import {formatStamp, type TransactionRequest} from '../../src/store/transaction/manifest.ts';
import {type Backing, openBacking} from '../../src/system/backing/backing.ts';
import {orThrow} from '../../src/system/backing/files.ts';
import {HekafsError} from '../../src/system/errors.ts';
import {AT_FDCWD, cstring} from '../../src/system/posix/libc.ts';
import {statx, STATX_SIZE} from '../../src/system/posix/statx.ts';
import {assumeBytePath, type BytePath, listAncestors} from '../../src/system/util/byte-path.ts';
import {type Clock, sleep} from '../../src/system/util/wait.ts';
import {setOf} from './sample-set.ts';
import {type SeededRandom} from './fake-clock.ts';
import {MemoryJournal} from './memory-journal.ts';
import {MemoryWriters, MemoryWritersVolume} from './memory-writers.ts';

/** The files of the tree. The content of each is a version, which every change increments. */
export const PATHS = ['a/1', 'a/2', 'b/1', 'b/2', 'c/1', 'd/1'].map(assumeBytePath);

/** A transaction that replaces some files. */
export interface PlannedCommit {
	readonly request: TransactionRequest;
	/** The new version of each file. */
	readonly versions: ReadonlyMap<BytePath, number>;
	/** The files that have been replaced so far. */
	readonly placed: Set<BytePath>;
}

/** Later than any simulated time, and earlier than any real one. */
const REAL_TIMES_FROM_MS = 1e12;

const callMethod = (target: object, name: string | symbol, args: readonly unknown[]): unknown => {
	const method: unknown = Reflect.get(target, name);
	assert(typeof method === 'function', `the simulation lacks ${String(name)}`);
	return Reflect.apply(method, target, args);
};

/** What all nodes share. */
export class SimulatedVolume implements AsyncDisposable {
	readonly writers = new MemoryWritersVolume();
	readonly clock = this.writers.clock;
	readonly journals = new MemoryJournal();
	readonly versions = new Map<BytePath, number>();
	readonly commits: PlannedCommit[] = [];
	/** Like GlusterFS, a tmpfs does not reuse inode numbers. */
	readonly #base = fs.mkdtempSync('/dev/shm/hekafs-simulation-');
	readonly #root = join(this.#base, 'tree');
	readonly #backing = openBacking({root: this.#root});
	readonly #onPlaced: (commit: PlannedCommit, path: BytePath, replaced: number) => void;
	#realWork: Promise<unknown> | undefined;

	/** @param onPlaced Called when a transaction has replaced a file, with the version that the file had. */
	constructor(onPlaced: (commit: PlannedCommit, path: BytePath, replaced: number) => void) {
		this.#onPlaced = onPlaced;
		for (const path of PATHS) {
			fs.mkdirSync(dirname(join(this.#root, path)), {recursive: true});
			this.write(path);
		}
	}

	/** Overwrites a file in place, and returns its new version. */
	write(path: BytePath): number {
		const version = (this.versions.get(path) ?? 0) + 1;
		this.versions.set(path, version);
		fs.writeFileSync(join(this.#root, path), String(version));
		// The kernel may give two writes the same time.
		fs.utimesSync(join(this.#root, path), version, version);
		return version;
	}

	/** Does the work of `hfs_config`: prepares new versions of the files, based on the present ones. */
	planCommit(paths: readonly BytePath[]): PlannedCommit {
		const source = join(this.#base, String(this.commits.length));
		const versions = new Map(paths.map(path => [path, this.versions.get(path)! + 1]));
		for (const [path, version] of versions) {
			fs.mkdirSync(dirname(join(source, path)), {recursive: true});
			fs.writeFileSync(join(source, path), `${version} ${this.commits.length}`);
		}
		const expected = ['' as const, ...paths.flatMap(listAncestors), ...paths].map(path => {
			const found = Buffer.alloc(STATX_SIZE);
			orThrow(statx(AT_FDCWD, cstring(join(this.#root, path)), 0, found), path);
			return [path, formatStamp(toScannedFile(normalizeStatx(found)))] as const;
		});
		const request: TransactionRequest = {
			verb: 'apply',
			top: '',
			author: 'root',
			message: '',
			pid: 1,
			source,
			times: 'none',
			conflicts: 'paths',
			changes: paths.map(path => ({what: 'write', path})),
			expected,
		};
		const commit = {request, versions, placed: new Set<BytePath>()};
		this.commits.push(commit);
		return commit;
	}

	/** Creates a directory for the local files of a process. */
	makeDirectory(): string {
		return fs.mkdtempSync(join(this.#base, 'node-'));
	}

	/** Lists the IDs of the transactions that have a directory. */
	listTransactions(): string[] {
		const directory = join(this.#root, TRANSACTIONS);
		return fs.existsSync(directory) ? fs.readdirSync(directory).sort() : [];
	}

	/** Returns the local path of a file in a transaction's directory. */
	locate(id: string, name = ''): string {
		return join(this.#root, TRANSACTIONS, id, name);
	}

	/** Stops the clock until real I/O has ended, so that its duration does not change the schedule. */
	holdClock(work: Promise<unknown>): void {
		this.#realWork = Promise.allSettled([this.#realWork, work]);
	}

	/** Like `holdClock`, but starts the work after all earlier work, which could otherwise end in any order. */
	queueRealWork(work: () => Promise<unknown>): void {
		this.holdClock(Promise.resolve(this.#realWork).then(work));
	}

	/** Advances the clock by `ms`, or until `isDone` returns true. */
	async advance(ms: number, isDone: () => boolean): Promise<void> {
		const untilMs = this.clock.now() + ms;
		while (this.clock.now() < untilMs && !isDone()) {
			await this.clock.advance(untilMs - this.clock.now(), () => this.#realWork !== undefined || isDone());
			await this.#realWork;
			this.#realWork = undefined;
		}
	}

	/** Executes a call of a `Backing`. */
	async execute(...call: Parameters<Backing['call']>): Promise<unknown> {
		const [name, args] = call;
		if (name === 'listCached' && args[0] === TRANSACTIONS) return this.listTransactions();
		if (name !== 'withRoot') return callMethod(this.journals, name, args);
		const result = this.#backing.call(...call).finally(() => this.#observe());
		this.holdClock(result);
		return result;
	}

	#observe(): void {
		// Heartbeats and the kernel set real times, of which two may be equal by chance.
		const seconds = this.clock.now() / 1000;
		for (const id of this.listTransactions()) {
			const {atimeMs, mtimeMs} = fs.statSync(this.locate(id));
			if (Math.max(atimeMs, mtimeMs) > REAL_TIMES_FROM_MS) fs.utimesSync(this.locate(id), seconds, seconds);
		}
		for (const path of PATHS) {
			const [version, index] = fs.readFileSync(join(this.#root, path), 'utf8').split(' ').map(Number);
			const [commit, replaced] = [this.commits[index ?? -1], this.versions.get(path)!];
			if (commit === undefined || (commit.placed.has(path) && version === replaced)) continue;
			commit.placed.add(path);
			this.versions.set(path, version!);
			this.#onPlaced(commit, path, replaced);
		}
	}

	async [Symbol.asyncDispose](): Promise<void> {
		await this.#backing[Symbol.asyncDispose]();
		fs.rmSync(this.#base, {recursive: true});
	}
}

/** The calls of one user of a mount. As in the real `Backing`, they run one at a time. */
interface SimulatedBacking extends Backing {
	readonly writers: WritersDirectory;
}

/** A node's private mount, which delays each request and its reply. */
export class SimulatedMount {
	readonly generation = 1;
	readonly set = setOf(1, 1, 2, 3);
	isConnected = true;
	/** Whether the delays are mostly longer than a lease. */
	isSlow = false;
	readonly #volume: SimulatedVolume;
	readonly #random: SeededRandom;
	readonly #clock: Clock;
	readonly #backings = new Map<string, SimulatedBacking>();
	readonly #lockOwners: MemoryWriters[] = [];

	/** @param clock That of the node's process, which receives the replies. */
	constructor(volume: SimulatedVolume, random: SeededRandom, clock: Clock) {
		this.#volume = volume;
		this.#random = random;
		this.#clock = clock;
	}

	/** Returns the time that one message takes, in ms. */
	pickDelay(): number {
		return this.#random.next() * (this.isSlow || this.#random.chance(0.01) ? 150 : 2);
	}

	/** Fails the requests from now on. The bricks release the node's locks. */
	disconnect(): void {
		this.isConnected = false;
		for (const owner of this.#lockOwners) this.#volume.writers.locks.delete(owner);
	}

	/** @throws HekafsError HEKAFS_MOUNT_LOST if the connection is lost, before or after `apply`. */
	async request<T>(apply: () => T | Promise<T>): Promise<T> {
		await sleep(this.#volume.clock, this.pickDelay());
		const [outcome] = await Promise.allSettled(this.isConnected ? [(async () => apply())()] : []);
		await sleep(this.#clock, this.pickDelay());
		if (outcome === undefined || !this.isConnected) throw new HekafsError('HEKAFS_MOUNT_LOST', 'no quorum');
		if (outcome.status === 'rejected') throw outcome.reason;
		return outcome.value;
	}

	backingFor(user: string): SimulatedBacking {
		const backing = this.#backings.get(user) ?? this.#createBacking(user);
		this.#backings.set(user, backing);
		return backing;
	}

	#createBacking(user: string): SimulatedBacking {
		const limit = pLimit(1);
		const send = async (apply: () => unknown): Promise<unknown> => limit(async () => this.request(apply));
		const owner = new MemoryWriters(this.#volume.writers);
		this.#lockOwners.push(owner);
		return {
			root: user,
			unresponsive: false,
			// Cast: `execute` calls the method `name`, and returns its result.
			call: async (...call) => (await send(async () => this.#volume.execute(...call))) as never,
			writers: new Proxy(owner, {
				get:
					(_owner, name) =>
					async (...args: unknown[]) =>
						send(() => callMethod(owner, name, args)),
			}),
			[Symbol.asyncDispose]: async () => Promise.resolve(),
		};
	}
}
