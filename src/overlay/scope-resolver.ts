/**
 * Determines the scope of an inode (ADR-0017). Its last known path is not enough, because another node may have moved an
 * open file or a working directory. So each lookup records the scope, and that record holds until the layout changes.
 */
import {type Scope, computeScope, WHOLE_TREE} from '../store/lease/protocol.ts';
import {countLinks} from '../store/mirror/record.ts';
import {Errno} from '../system/posix/errno.ts';
import {getFileType, STATX_SIZE, S_IFDIR} from '../system/posix/statx.ts';
import {type InodeResolver, statAt} from './inode-resolver.ts';
import {type CurrentRoot, mirrorSerial} from './tables/current-root.ts';
import {readIdentity, newIdentity} from './tables/identity.ts';
import {ROOT_NODEID} from './tables/inode-layout.ts';
import {type InodeScopes, type Placement} from './tables/inode-scopes.ts';
import {type InodeTable} from './tables/inode-table.ts';

const UNKNOWN: Placement = {scope: WHOLE_TREE, isLinked: false};
/** Also ends the search if a stale table contains a directory cycle. */
const DEPTH_MAX = 256;

/** Dependencies of `ScopeResolver`. */
export interface ScopeResolverParts {
	readonly scopes: InodeScopes;
	readonly inodes: Pick<InodeTable, 'getDentry' | 'isSameFile'>;
	readonly root: Pick<CurrentRoot, 'generation'>;
	readonly resolver: Pick<InodeResolver, 'inDirectory'>;
}

/** One thread's access to the scopes of inodes. */
export class ScopeResolver {
	/** `LeaseTable.layout` at the start of the current request. */
	layout = 0;
	readonly #parts: ScopeResolverParts;
	readonly #statx = Buffer.alloc(STATX_SIZE);
	readonly #identity = newIdentity();

	constructor(parts: ScopeResolverParts) {
		this.#parts = parts;
	}

	/** Returns what is known without a request to the servers. The scope is the whole tree if nothing is. */
	peek(nodeid: number): Placement {
		return this.#parts.scopes.get(nodeid, this.layout) ?? UNKNOWN;
	}

	/** Like `peek`, but looks the inode's last known path up on the servers if necessary. */
	resolve(nodeid: number, generation: number, depth = 0): Placement {
		const {scopes, inodes, resolver} = this.#parts;
		const known = scopes.get(nodeid, this.layout);
		if (known !== undefined) return known;
		const dentry = depth < DEPTH_MAX ? inodes.getDentry(nodeid) : undefined;
		if (dentry === undefined || this.resolve(dentry.parent, generation, depth + 1).scope === WHOLE_TREE)
			return UNKNOWN;
		const result = resolver.inDirectory(dentry.parent, generation, fd =>
			statAt(fd, dentry.name, this.#statx),
		);
		if (result === 0 && inodes.isSameFile(nodeid, readIdentity(this.#statx, this.#identity)))
			this.place(dentry.parent, dentry.name, nodeid, this.#statx);
		else if (result === 0 || result === Errno.ENOENT) scopes.set(nodeid, this.layout, UNKNOWN);
		return this.peek(nodeid);
	}

	/**
	 * Records that the current request has found or created an inode under a name.
	 * @param statx Its attributes.
	 * @returns Its scope.
	 */
	place(parent: number, name: Buffer, nodeid: number, statx: Buffer): Scope {
		const {scopes, root} = this.#parts;
		const inherited = this.peek(parent).scope;
		// Without quorum, the mirror may show an earlier layout.
		if (inherited === WHOLE_TREE || mirrorSerial(root.generation) !== 0) return WHOLE_TREE;
		const scope = parent === ROOT_NODEID && getFileType(statx) === S_IFDIR ? computeScope(name) : inherited;
		// A file that had one link in this layout has all its links in one scope.
		const isLinked = countLinks(statx) > 1 && !this.isConfined(nodeid, scope);
		scopes.set(nodeid, this.layout, {scope, isLinked});
		return scope;
	}

	/** Whether all links of a file are known to be in this scope. */
	isConfined(nodeid: number, scope: Scope): boolean {
		const known = this.peek(nodeid);
		return known.scope === scope && !known.isLinked;
	}
}
