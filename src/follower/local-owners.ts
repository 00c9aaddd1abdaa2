/** Decides which owner and mode a file of the cluster gets on a follower. */
import {type BatchEntry} from '../store/batch/format.ts';
import {isNamespaceRootWith, readMappedIds} from '../system/posix/capabilities.ts';
import {S_IFDIR, S_IFLNK, S_IFREG} from '../system/posix/statx.ts';
import {type LocalState, removeGroupAccess, S_ISGID} from './local-files.ts';

export type PresentEntry = Exclude<BatchEntry, {type: 'removal'}>;
type LocalOwner = Pick<LocalState, 'uid' | 'gid'>;

/** The owners that this process can give to files. */
export class LocalOwners {
	/** Whether files get the owners that they have in the cluster. Root of a user namespace can set those that it maps. */
	readonly areCopied = isNamespaceRootWith('CAP_CHOWN');
	readonly #isMapped = {uid: readMappedIds('uid'), gid: readMappedIds('gid')};
	readonly #groups = process.getgroups!();
	readonly #warned = new Set<string>();
	readonly #log: (text: string) => void;

	constructor(log: (text: string) => void) {
		this.#log = log;
	}

	/**
	 * Returns the local type, mode and owner of an entry.
	 * @param own Of a directory that this process has created. In a set-group-ID volume it has the volume's group, which
	 *   is meant to get the group's permissions.
	 */
	translate(entry: PresentEntry, own: Omit<LocalState, 'content'>): Omit<LocalState, 'content'> {
		const isSharedVolume = (own.mode & S_ISGID) !== 0;
		const isOwnGroup = !isSharedVolume && this.#isMapped.gid(entry.gid) && this.#groups.includes(entry.gid);
		const uid = this.#translateId('uid', entry, own);
		const gid = isOwnGroup ? entry.gid : this.#translateId('gid', entry, own);
		const mode = gid === entry.gid || isSharedVolume ? entry.mode : removeGroupAccess(entry.mode);
		if (entry.type === 'symlink') return {uid, gid, mode: S_IFLNK | 0o777};
		// A follower without root could not change a directory that denies it access.
		if (entry.type === 'directory') return {uid, gid, mode: S_IFDIR | mode | (this.areCopied ? 0 : 0o700)};
		// The mount of a member is `nosuid`.
		return {uid, gid, mode: S_IFREG | (mode & ~0o6000)};
	}

	/** Whether this process can give an existing directory another owner and mode. */
	canAdjust(present: LocalOwner, wanted: LocalOwner): boolean {
		if (this.areCopied) return this.#isMapped.uid(present.uid) && this.#isMapped.gid(present.gid);
		return present.uid === wanted.uid && [present.gid, ...this.#groups].includes(wanted.gid);
	}

	#translateId(kind: keyof LocalOwner, entry: LocalOwner, own: LocalOwner): number {
		if (!this.areCopied) return own[kind];
		if (this.#isMapped[kind](entry[kind])) return entry[kind];
		const warning = `this user namespace has no ${kind.toUpperCase()} ${entry[kind]}, so its files get ${own[kind]}`;
		if (!this.#warned.has(warning)) this.#log(warning);
		this.#warned.add(warning);
		return own[kind];
	}
}
