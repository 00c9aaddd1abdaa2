/**
 * Saves the lookups of directories in a scope that only this node changes. The mirror does not serve that scope, and the
 * kernel caches no names, so each component of each path would otherwise go to all servers.
 */
import {type Entry} from '../../fuse/filesystem.ts';
import {getIno} from '../../store/mirror/record.ts';
import {getFileType, S_IFDIR} from '../../system/posix/statx.ts';
import {toBytePath} from '../../system/util/byte-path.ts';
import {type ThreadContext} from '../context.ts';
import {statDescriptor} from '../inode-resolver.ts';

const ENTRIES_MAX = 1024;
/** A change that bypasses the overlay does not end the period. */
const MAX_AGE_MS = 60_000;

/** The directories that one thread has found on the servers, each valid for one `Lease.period`. */
export class KnownDirectories {
	readonly #ctx: ThreadContext;
	#clearedMs = performance.now();
	/** By the parent's inode number and the name. */
	readonly #known = new Map<
		string,
		{readonly nodeid: number; readonly ino: bigint; readonly period: number}
	>();

	constructor(ctx: ThreadContext) {
		this.#ctx = ctx;
	}

	#toKey(parent: number, name: Buffer): string {
		return `${this.#ctx.inoOf(parent)}/${toBytePath(name)}`;
	}

	/** Records the result of a lookup on the servers. */
	add(parent: number, name: Buffer, {nodeid, statx}: Entry): void {
		const period = getFileType(statx) === S_IFDIR ? this.#ctx.lease.getPeriod(nodeid) : 0;
		if (period === 0) return;
		this.#known.set(this.#toKey(parent, name), {nodeid, ino: getIno(statx), period});
	}

	/** Reads the attributes of a known directory into `ctx.statx`. Returns false if the name must be looked up. */
	stat(parent: number, name: Buffer, generation: number): boolean {
		const {lease, resolver, inoOf, statx} = this.#ctx;
		if (this.#known.size >= ENTRIES_MAX || performance.now() - this.#clearedMs > MAX_AGE_MS) {
			this.#known.clear();
			this.#clearedMs = performance.now();
		}
		const known = this.#known.size === 0 ? undefined : this.#known.get(this.#toKey(parent, name));
		return (
			known !== undefined &&
			// The kernel may have forgotten the inode, and another file may have its node ID.
			inoOf(known.nodeid) === known.ino &&
			lease.getPeriod(known.nodeid) === known.period &&
			resolver.inDirectory(known.nodeid, generation, fd => statDescriptor(fd, statx)) === 0 &&
			getIno(statx) === known.ino
		);
	}
}
