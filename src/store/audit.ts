/** The lines of the audit trail that come from no journal. */
import {type NodeUuid} from '../membership/ids.ts';
import {type BytePath} from '../system/util/byte-path.ts';

/** A change to the cluster's keyring, made on `node`. Derived from the keyring, not from a journal. */
export interface MemberLine {
	readonly kind: 'member';
	readonly node: NodeUuid;
	readonly timeMs: number;
	readonly operation: 'join' | 'remove' | 'detach' | 'rotate-key' | 'revoke-key' | 'set-address';
	/** The node whose key was added or revoked, or whose address was set. */
	readonly member: NodeUuid;
	/** For `set-address`, the new address. */
	readonly name: string;
	readonly fingerprint: string;
}

/** A change to a grant, made on `node`. Derived from the grant's records, not from a journal. */
export interface GrantLine {
	readonly kind: 'grant';
	readonly node: NodeUuid;
	readonly timeMs: number;
	readonly operation: 'create' | 'redeem' | 'revoke';
	readonly author: string;
	/** The directories are escaped for display. */
	readonly grant: {
		readonly id: string;
		readonly name: string;
		readonly read: readonly string[];
		readonly deploy: readonly string[];
		readonly review: readonly string[];
		readonly expiresAt: string | null;
	};
}

/** The holder of a grant has received private content through `node`. See src/grants/private-reads.ts. */
export interface ReadLine {
	readonly kind: 'read';
	readonly node: NodeUuid;
	readonly timeMs: number;
	readonly author: string;
	/** The command. */
	readonly verb: string;
	/** A directory stands for any file below it. */
	readonly paths: readonly BytePath[];
	readonly pid?: number | undefined;
}
