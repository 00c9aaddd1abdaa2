/** The registers of the checker's clients: files that one node replaces with increasing numbers. Pure. */

/**
 * Each node has one register of each kind. The key and file name is `KIND-NODE`, or only the node for `round`.
 * - `round`, `status`: in directories that all nodes write periodically
 * - `own`: in a top-level directory of its own
 * - `root`: directly in the root
 * - `moved`: replaced by a move from another top-level directory
 */
const KINDS = ['round', 'status', 'own', 'root', 'moved'] as const;
type Kind = (typeof KINDS)[number];

/**
 * The kinds that successive cycles begin with. Each register is written so rarely that the mirrors serve it at that
 * moment. The length is coprime to the number of nodes.
 */
export const RARE_KINDS: readonly Kind[] = ['own', 'root', 'own', 'root', 'moved'];

/** The top-level directory whose files all nodes replace together, with one number (commits.ts). */
export const RELEASE = 'release';
export const RELEASE_KEYS: readonly string[] = ['a', 'b', 'c'].map(name => `${RELEASE}-${name}`);

export const buildKey = (kind: Kind, node: string): string => (kind === 'round' ? node : `${kind}-${node}`);

export const listKeys = (nodes: readonly string[]): string[] =>
	nodes.flatMap(node => KINDS.map(kind => buildKey(kind, node)));

/** Returns the node that writes a register. */
export const findOwner = (key: string): string => key.split('-').at(-1)!;

/** Returns a register's directory, relative to the root. */
export const findDirectory = (key: string): string => {
	const directories: Record<string, string> = {
		status: 'status',
		own: key,
		root: '.',
		moved: 'moved',
		[RELEASE]: RELEASE,
	};
	return directories[key.split('-')[0]!] ?? 'registers';
};

/** Returns the directory in which a register's next value is prepared. */
export const findStagingDirectory = (key: string): string =>
	key.startsWith('moved-') ? 'registers' : findDirectory(key);

export const listRegisterDirectories = (nodes: readonly string[]): string[] => [
	...new Set(listKeys(nodes).map(findDirectory)),
	RELEASE,
];
