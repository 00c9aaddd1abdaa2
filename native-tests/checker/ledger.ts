/** Parses client ledgers into operations and their outcomes. Pure. */

export const DIRECTORIES = ['registers', 'claims', 'logs', 'files'] as const;

/**
 * - `stage`: writes the next value of one of the node's registers (registers.ts) to a temporary file
 * - `set`: renames that file to the register; the values increase
 * - `commit`: writes a unique value to all files in `RELEASE` with `hfs_config apply`; its errno is `exit-CODE`
 * - `read`: reads a register, with `.hekafs/writable` present before and after
 * - `offline-read`: any other read of a register
 * - `claim`: exclusively creates a name that all nodes compete for
 * - `append`: appends a line to the node's log
 * - `make`, `remove`: create and remove one of the node's own files
 */
export type Action =
	| 'stage'
	| 'set'
	| 'commit'
	| 'read'
	| 'offline-read'
	| 'claim'
	| 'append'
	| 'make'
	| 'remove';

/**
 * Returns the temporary name of a register's value. Each value has its own, because a rename with an unknown outcome
 * could otherwise publish a later value.
 */
export const buildTempName = (key: string, value: number): string => `${key}.${value}.new`;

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
	/** Time just before the call, on the clock that all hosts share (workload.ts). */
	readonly invokedUs: number;
	/** Time just after the call; Infinity if the client died before it returned. */
	readonly returnedUs: number;
	/**
	 * The node's health and reason codes just after a failure, as `degraded:server-down,calls-failing`. Only for an
	 * operation that began while the node was writable.
	 */
	readonly report?: string | undefined;
}

/** Operations by node name. A node's changes are in program order, and so are its reads. */
export type Ledgers = ReadonlyMap<string, readonly Operation[]>;

/** Whether an operation reads a register, with or without quorum. */
export const isRead = ({action}: Operation): boolean => action === 'read' || action === 'offline-read';

/** Errnos that guarantee that the operation had no effect. */
const DEFINITE_ERRNOS = new Set(['EROFS', 'EEXIST', 'exit-6']);

/**
 * Parses a ledger into its operations, in order.
 * @param ledger One line before each operation (`? set h1 7 INVOKED`) and one after it (`= set h1 7 INVOKED RETURNED`
 *   or `! set h1 7 INVOKED RETURNED EROFS [REPORT]`). Reads have only the second. The last line may be truncated.
 */
export const parseLedger = (ledger: string): readonly Operation[] => {
	const operations: Operation[] = [];
	let pending: Operation | undefined;
	for (const line of ledger.split('\n').slice(0, -1)) {
		const [mark, action, key = '', number, invoked, returned = 'Infinity', errno = 'none', report] =
			line.split(' ');
		const operation = {
			// Only client.ts writes ledgers, and it writes an Action here.
			action: action as Action,
			key,
			number: Number(number),
			errno,
			invokedUs: Number(invoked),
			returnedUs: Number(returned),
			...(report !== undefined && {report}),
		};
		// Any line but its result means that the client died during the pending operation.
		if (pending !== undefined && (mark === '?' || action !== pending.action)) operations.push(pending);
		if (mark === '?') {
			pending = {...operation, result: 'unknown'};
			continue;
		}
		const result = mark === '=' ? 'done' : DEFINITE_ERRNOS.has(errno) ? 'refused' : 'unknown';
		operations.push({...operation, result});
		pending = undefined;
	}
	return pending === undefined ? operations : [...operations, pending];
};

/** The content of every file, or the target of a symbolic link, by directory and name. `registers` has all registers. */
export type Tree = Readonly<Record<(typeof DIRECTORIES)[number], Readonly<Record<string, string>>>>;
