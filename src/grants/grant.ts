/** What a grant permits, and the check that confines a path to it. Pure. */
import {DisclosedError} from '../system/errors.ts';
import {assumeBytePath, type BytePath, isWithin, pathToBytes} from '../system/util/byte-path.ts';

/** A named key with access to some directories. Its permissions never change. */
export interface Grant {
	/** Unique, whereas the name of a revoked grant can be used again. */
	readonly id: string;
	readonly name: string;
	/**
	 * The directories that the holder may follow, and whose private files it may read. Those of all three lists are
	 * relative to the root, and never the root itself.
	 */
	readonly read: readonly BytePath[];
	readonly deploy: readonly BytePath[];
	/** The directories for which the holder may preview a deployment. */
	readonly review: readonly BytePath[];
	/** The owners that a deployer may set. A new file gets the first; if there is none, the owner of its directory. */
	readonly owners: ReadonlyArray<{readonly uid: number; readonly gid: number}>;
}

/**
 * The lists of a grant that give each kind of access. `inspect` covers names, attributes, the log and the contents that
 * every user can read.
 */
const ACCESS_LISTS = {
	read: ['read'],
	deploy: ['deploy'],
	review: ['deploy', 'review'],
	inspect: ['read', 'deploy', 'review'],
} as const;

export type Access = keyof typeof ACCESS_LISTS;

/** Returns the directories in which a grant has some access. */
export const listGranted = (grant: Grant, access: Access): readonly BytePath[] => [
	...new Set(ACCESS_LISTS[access].flatMap(list => grant[list])),
];

const PATH_MAX = 4096;

/** Whether a text is a `BytePath` below the root, without an empty name, `.` or `..`. */
export const isNormalPath = (path: string): boolean =>
	path.length < PATH_MAX &&
	// oxlint-disable-next-line no-control-regex -- a name may contain every byte but NUL
	/^[\u0001-\u00ff]+$/.test(path) &&
	path.split('/').every(name => name !== '' && name !== '.' && name !== '..');

/** Whether a path is normal, and is one of the grant's directories or below one. See `confinePath`. */
export const isGranted = (grant: Grant, access: Access, path: string): boolean =>
	isNormalPath(path) &&
	ACCESS_LISTS[access].some(list => grant[list].some(directory => isWithin(assumeBytePath(path), directory)));

const quotePath = (path: string): string => JSON.stringify(pathToBytes(assumeBytePath(path)).toString());

/**
 * Checks a path from a request. Only names are compared, so the caller must follow no symbolic link in any component of
 * the result, including those of the granted directory.
 * @param path Relative to the root, with one character per byte.
 * @throws DisclosedError HEKAFS_REFUSED, which does not depend on what exists.
 */
export const confinePath = (grant: Grant, access: Access, path: string): BytePath => {
	if (isGranted(grant, access, path)) return assumeBytePath(path);
	const verb = access === 'inspect' ? 'read' : access;
	throw new DisclosedError(
		'HEKAFS_REFUSED',
		`the grant ${grant.name} may not ${verb} ${quotePath(path.slice(0, PATH_MAX))}`,
		{remedy: `It may ${verb} ${listGranted(grant, access).map(quotePath).join(', ') || 'nothing'}.`},
	);
};
