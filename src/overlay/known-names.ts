/**
 * Saves the lookups in a scope that only this node changes. The mirror does not serve that scope, and neither kernel caches
 * names, so each component of each path would otherwise go to all servers.
 *
 * A record of a name holds while no node changes that name. This node's changes all call `beginChange`, which
 * removes the record. Other nodes' changes, transactions and heals end the `Lease.period`, and a record is used only under a
 * lease of its own period. An announcement would not suffice, because several nodes can announce one scope.
 *
 * Attributes are never remembered: a descriptor gets them from one server. A request that changes a file still looks its
 * name up, so a change that has bypassed the overlay cannot redirect a write to another file.
 */
import {type Entry} from '../fuse/filesystem.ts';
import {type LeaseTable} from '../store/lease/table.ts';
import {countLinks, getIno} from '../store/mirror/record.ts';
import {reopen} from '../system/posix/blocking.ts';
import {Errno, isErrno} from '../system/posix/errno.ts';
import {O, openat} from '../system/posix/files.ts';
import {S_IFDIR, S_IFREG} from '../system/posix/statx.ts';
import {type InodeResolver, PATH_ONLY, statDescriptor} from './inode-resolver.ts';
import {type LeaseClient} from './lease-client.ts';
import {type DirectoryCache} from './tables/directory-fds.ts';
import {type Dentry} from './tables/inode-layout.ts';
import {type InodeTable} from './tables/inode-table.ts';
import {type RunningNameChange, type NameRecord, type NameTable} from './tables/name-table.ts';
import {type RecentName} from './tables/recent-files.ts';

/** A change that bypasses the overlay does not end the period. */
const MAX_AGE_MS = 60_000;
const ABSENT = {nodeid: 0, ino: 0n};

/** Dependencies of `KnownNames`. */
export interface KnownNamesParts {
	readonly nameTable: NameTable;
	/** The descriptors of known files. They have their own cache, so that they evict no directory. */
	readonly knownFiles: DirectoryCache;
	readonly inodes: Pick<InodeTable, 'getIno' | 'getType'>;
	readonly resolver: Pick<InodeResolver, 'inDirectory'>;
	readonly lease: Pick<LeaseClient, 'getPeriod' | 'endMs'>;
	readonly leases: Pick<LeaseTable, 'now'>;
}

/** 0 if the name's attributes have been read; -ENOENT if it does not exist; undefined if it must be looked up. */
type KnownStat = 0 | Errno | undefined;

type NamedFile = Pick<NameRecord, 'nodeid' | 'ino'>;

/** One thread's access to the directories, regular files and absent names that this node has found on the servers. */
export class KnownNames {
	readonly #parts: KnownNamesParts;

	constructor(parts: KnownNamesParts) {
		this.#parts = parts;
	}

	/** Reads the current attributes of a known name into a `struct statx`, if the request's lease covers the name. */
	stat(dentry: Dentry, generation: number, into: Buffer): KnownStat {
		return this.#stat(dentry, this.#parts.nameTable.get(this.#toKey(dentry)), generation, into, true);
	}

	/** Like `stat`, for the name of a change that has not been attempted yet. A file's times can be those of a lookup. */
	statBefore(change: RunningNameChange, dentry: Dentry, generation: number, into: Buffer): KnownStat {
		return this.#stat(dentry, change.before, generation, into, false);
	}

	/** Runs a lookup on the servers, and records its result. */
	lookUp(dentry: Dentry, generation: number, run: () => Entry | Errno): Entry | Errno {
		const {nameTable, lease, leases} = this.#parts;
		const store = nameTable.beginLookup(this.#toKey(dentry));
		const entry = run();
		if (isErrno(entry)) return entry;
		const period = lease.getPeriod(entry.nodeid || dentry.parent);
		if (period !== 0) store({...this.#identify(entry.nodeid), period, generation, recordedMs: leases.now()});
		return entry;
	}

	/** Forgets a name that the current request may create or remove. Dispose of the result after the last attempt. */
	beginChange(dentry: Dentry): RunningNameChange {
		return this.#parts.nameTable.beginChange(this.#toKey(dentry));
	}

	/** Forgets a name that the servers have shown to be outdated. */
	forget(dentry: Dentry): void {
		this.beginChange(dentry)[Symbol.dispose]();
	}

	/** Records that a change has created a regular file, which is open as `fd`. */
	noteCreation(change: RunningNameChange, nodeid: number, fd: number, generation: number): void {
		const {before} = change;
		if (before?.nodeid !== 0 || before.generation !== generation) return;
		change.after = this.#derive(before, this.#identify(nodeid));
		this.#withFile(
			change.after,
			() => reopen(fd, O.PATH),
			() => 0,
		);
	}

	/** Records that a change has removed its name. */
	noteRemoval(change: RunningNameChange): void {
		const {before} = change;
		change.after = before && this.#derive(before, ABSENT);
	}

	/** Records a successful rename(2) without RENAME_EXCHANGE. */
	noteRename(from: RunningNameChange, to: RunningNameChange): void {
		const [source, target] = [from.before, to.before];
		// rename(2) does nothing for two links to one file.
		if (source === undefined || target?.period !== source.period || source.ino === target.ino) return;
		from.after = this.#derive(source, ABSENT);
		to.after = this.#derive(target, source);
	}

	#toKey({parent, name}: Dentry): RecentName {
		return {directory: this.#parts.inodes.getIno(parent), name};
	}

	#identify(nodeid: number): NamedFile {
		return nodeid === 0 ? ABSENT : {nodeid, ino: this.#parts.inodes.getIno(nodeid)};
	}

	/** The result keeps the period of `before`, so it is never used if another node has changed the name since. */
	#derive(before: NameRecord, {nodeid, ino}: NamedFile): NameRecord {
		return {...before, nodeid, ino, recordedMs: this.#parts.leases.now()};
	}

	#isValid(
		{nodeid, ino, period, generation, recordedMs}: NameRecord,
		parent: number,
		current: number,
	): boolean {
		const {lease, leases} = this.#parts;
		return (
			generation === current &&
			// The kernel may have forgotten the inode, and another file may have its node ID.
			this.#identify(nodeid).ino === ino &&
			lease.getPeriod(nodeid || parent) === period &&
			// A request can outlast its lease, and a later record can derive from one that another node has outdated.
			recordedMs < lease.endMs &&
			leases.now() - recordedMs < MAX_AGE_MS
		);
	}

	/** @param isFresh Whether a file's attributes must come from a STAT (GLUSTER.md G40). */
	#stat(
		{parent, name}: Dentry,
		record: NameRecord | undefined,
		generation: number,
		into: Buffer,
		isFresh: boolean,
	): KnownStat {
		if (record === undefined || !this.#isValid(record, parent, generation)) return undefined;
		if (record.nodeid === 0) return Errno.ENOENT;
		const {inodes, resolver} = this.#parts;
		const type = inodes.getType(record.nodeid);
		if (type !== S_IFDIR && type !== S_IFREG) return undefined;
		const open = (): number => resolver.inDirectory(parent, generation, fd => openat(fd, name, PATH_ONLY));
		const result =
			type === S_IFDIR
				? resolver.inDirectory(record.nodeid, generation, fd => statDescriptor(fd, into))
				: this.#withFile(record, open, fd => statDescriptor(fd, into, isFresh));
		// A file with further links can change in another scope.
		return result === 0 && getIno(into) === record.ino && countLinks(into) === 1 ? 0 : undefined;
	}

	/** A descriptor serves one period, because only a lookup tells AFR which bricks are current (GLUSTER.md G50). */
	#withFile(
		{nodeid, period, generation}: NameRecord,
		open: () => number,
		use: (fd: number) => 0 | Errno,
	): 0 | Errno {
		return this.#parts.knownFiles.use({nodeid, inodeGeneration: period | 0, generation}, open, use);
	}
}
