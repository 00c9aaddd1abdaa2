/** Parses client ledgers into histories of operations and their outcomes. Pure. */

export const DIRECTORIES = ['registers', 'claims', 'logs', 'files'] as const;

/**
 * - `set`: writes an increasing number to the node's register, with a temporary file and a rename
 * - `read`: reads the register of the node named by the key
 * - `copy`: like `read`, but while writes were refused, so the value may come from the mirror
 * - `claim`: exclusively creates a name that all nodes compete for
 * - `append`: appends a line to the node's log
 * - `make`, `remove`: create and remove one of the node's own files
 */
export type Action = 'set' | 'read' | 'copy' | 'claim' | 'append' | 'make' | 'remove';

/** Returns the temporary name under which a node's register is written before the rename. */
export const buildTempName = (node: string): string => `${node}.new`;

export interface Operation {
	readonly action: Action;
	readonly key: string;
	readonly number: number;
	/**
	 * `unknown`: may have taken effect, or may do so later. `refused`: the errno guarantees that it never takes effect.
	 */
	readonly result: 'done' | 'refused' | 'unknown';
	/** `none` if the operation succeeded, or if the client died before it returned. */
	readonly errno: string;
}

/** Errnos that guarantee that the operation had no effect. */
const DEFINITE_ERRNOS = new Set(['EROFS', 'EEXIST']);

/**
 * Parses a ledger into its operations, in order.
 * @param ledger One line before each operation (`? set h1 7`) and one after it (`= set h1 7` or `! set h1 7 EROFS`).
 *   Reads have only the second. The last line may be truncated.
 */
export const readHistory = (ledger: string): readonly Operation[] => {
	const operations: Operation[] = [];
	let pending: Operation | undefined;
	for (const line of ledger.split('\n').slice(0, -1)) {
		const [mark, action, key, number, errno = 'none'] = line.split(' ') as [
			string,
			Action,
			string,
			string,
			string?,
		];
		const operation = {action, key, number: Number(number), errno};
		if (mark === '?') {
			if (pending !== undefined) operations.push(pending);
			pending = {...operation, result: 'unknown'};
			continue;
		}
		const result = mark === '=' ? 'done' : DEFINITE_ERRNOS.has(errno) ? 'refused' : 'unknown';
		operations.push({...operation, result});
		pending = undefined;
	}
	return pending === undefined ? operations : [...operations, pending];
};

/** The content of every file, or the target of a symbolic link, by directory and name. */
export type Tree = Readonly<Record<(typeof DIRECTORIES)[number], Readonly<Record<string, string>>>>;
