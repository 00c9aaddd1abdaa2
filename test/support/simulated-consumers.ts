/** The consumers in the data plane's simulation: the real feeds and hooks on a model of the tree, and a follower. */
import * as fs from 'node:fs';
import {join} from 'node:path';
import {FollowerHub} from '../../src/delivery/feed/follower-hub.ts';
import {HookService} from '../../src/delivery/hooks/hook-service.ts';
import {decodeItems} from '../../src/store/batch/format.ts';
import {type ProvedMirror, type TreeAccess} from '../../src/store/tree/reader.ts';
import {S_IFDIR, S_IFREG, STATX, STATX_SIZE} from '../../src/system/posix/statx.ts';
import {assumeBytePath, type BytePath, getBaseName, getParentPath} from '../../src/system/util/byte-path.ts';
import {type TaskRunner} from '../../src/system/util/tasks.ts';
import {wrap} from './planted-bugs.ts';
import {type SimulatedStore} from './simulated-store.ts';
import {PATHS} from './simulated-volume.ts';

/** The version of each file in a state that a consumer has got. */
export type SeenState = ReadonlyMap<BytePath, number>;

const DIRECTORIES = ['a', 'b'].map(assumeBytePath);
/** The files of the follower and of the hooks. */
export const CONSUMED = PATHS.filter(path => DIRECTORIES.includes(getParentPath(path)));
const NAMES = [...new Set(PATHS.map(getParentPath)), ...PATHS];
const GRANT = {id: 'g', name: 'g', read: DIRECTORIES};

/** A file's size and mtime are its version. */
const describe = (path: BytePath, version?: number): {statx: Buffer} => {
	const statx = Buffer.alloc(STATX_SIZE);
	statx.writeUInt16LE(version === undefined ? S_IFDIR | 0o755 : S_IFREG | 0o644, STATX.mode);
	statx.writeBigUInt64LE(BigInt(NAMES.indexOf(path) + 2), STATX.ino);
	for (const field of [STATX.size, STATX.mtimeSec]) statx.writeBigInt64LE(BigInt(version ?? 0), field);
	return {statx};
};

/** A model of `ProvedTree`. */
export const openModelTree = (
	store: SimulatedStore,
	covers: ProvedMirror['covers'] | undefined,
): TreeAccess & {superseded: Set<BytePath>} => {
	const {versions} = store.mirror.disk;
	const superseded = new Set<BytePath>();
	const readVersion = async (path: BytePath): Promise<number | undefined> => {
		if (!PATHS.includes(path)) return undefined;
		if (covers?.(path) === true && !superseded.has(path)) return versions.get(path);
		const version = await store.readFile(path);
		if (version !== versions.get(path)) superseded.add(path);
		return version;
	};
	return {
		superseded,
		async list(directory, select) {
			const entries = new Map<BytePath, {statx: Buffer}>();
			for (const path of NAMES.filter(each => getParentPath(each) === directory))
				if (typeof select !== 'string' || select === getBaseName(path))
					entries.set(getBaseName(path), describe(path, await readVersion(path)));
			return {...describe(directory), entries};
		},
		async read(path) {
			const version = await readVersion(path);
			return {path, ...describe(path, version), xattrs: [], content: [Buffer.alloc(version ?? 0)]};
		},
	};
};

/** The feeds and one hook of a process. */
export class SimulatedConsumers {
	readonly hooks: HookService;
	/** The last state that the hook has got. */
	scanned: SeenState | undefined;
	readonly #hub: FollowerHub;

	/** @param onScan Called before `scanned` changes. */
	constructor(
		store: SimulatedStore,
		tasks: TaskRunner,
		directory: string,
		onScan: (state: SeenState) => void,
	) {
		const shared = {source: store.changes.tree, mountpoint: '/etc/hekafs', tasks};
		this.#hub = new FollowerHub({...shared, self: store.self, listGrants: () => [GRANT]});
		fs.mkdirSync(join(directory, 'hooks.d'));
		fs.writeFileSync(
			join(directory, 'hooks.d/h'),
			'#!/bin/sh\n# hekafs-paths: a/* b/*\n# hekafs-parallel: all\n',
			{mode: 0o755},
		);
		this.hooks = new HookService(
			{
				...shared,
				plugins: directory,
				state: directory,
				getEpoch: () => store.gate.healEpoch,
				peers: {self: store.self, list: () => [], ask: async () => Promise.resolve(null)},
				nameNode: String,
				setHooksReason: () => undefined,
				changed: () => undefined,
				log: () => undefined,
			},
			// A process would run in real time, so the hook's first run never gets past its validation.
			async () => new Promise(() => undefined),
		);
		shared.source.onCommit(commit => this.hooks.addCommit(commit));
		wrap(this.hooks.commits, 'recordScan', recordScan => (hooks, scan) => {
			const state = new Map([...scan.files].map(([path, {size}]) => [path, size]));
			onScan(state);
			this.scanned = state;
			recordScan(hooks, scan);
		});
	}

	/** Yields each state that a new stream sends. Throws as `FollowerHub.stream`. */
	async *follow(signal: AbortSignal): AsyncGenerator<SeenState> {
		const stream = this.#hub.stream({release: null}, {grant: GRANT, machine: 'm', address: '', signal});
		const state = new Map<BytePath, number>();
		for await (const item of decodeItems(stream, {entries: 100, bytes: 1e6})) {
			if (item.type === 'file') state.set(item.path, item.size);
			if (item.type === 'end') yield new Map(state);
		}
	}

	/** Resolves when the hook writes no more files. */
	async stop(): Promise<void> {
		this.hooks.stop();
		await Promise.all(this.hooks.all.map(async hook => hook.flush()));
	}
}
