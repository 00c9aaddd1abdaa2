/** Keeps an import from showing files to the users that a directory of the source has kept out. */
import {realpathSync, statSync} from 'node:fs';
import {tmpdir} from 'node:os';
import {dirname} from 'node:path';
import {type RestoreAction} from '../../store/backup/restore-plan.ts';
import {type TreeScan} from '../../store/tree/scan.ts';
import {displayPath} from '../../system/util/display-path.ts';
import {HekafsError} from '../../system/errors.ts';
import {lookUpAccount} from '../../system/util/accounts.ts';
import {type BytePath} from '../../system/util/byte-path.ts';
import {type EntryAccess} from './access-rules.ts';
import {describeAccess, isProtectedLike} from './exposure.ts';
import {listParents} from './past-plan.ts';

/** A directory at or above a source, with its name for messages. */
export type SourceGuard = EntryAccess & {readonly name: string};

const STICKY = 0o1000;

/** A home directory and a temporary one do not count: they are private whatever they contain, and checkouts are made there. */
const toGuard = (name: string): SourceGuard[] => {
	const [stats, parent] = [statSync(name), dirname(name)];
	const {mode, uid, gid} = stats;
	const isGuard =
		stats.isDirectory() &&
		(mode & 0o001) === 0 &&
		(statSync(parent).mode & STICKY) === 0 &&
		parent !== tmpdir() &&
		lookUpAccount('passwd', uid).split(':')[5] !== name;
	return isGuard ? [{name, mode: mode & 0o7777, uid, gid}] : [];
};

/**
 * Lists the private directories that protect a local file or directory.
 * @param isImport Whether its modes or owners are copied. Otherwise the directories above it do not count.
 * @throws The system error.
 */
export const listGuards = (source: string, isImport: boolean): SourceGuard[] => {
	const name = realpathSync(source);
	return [...toGuard(name), ...(isImport && name !== '/' ? listGuards(dirname(name), true) : [])];
};

/**
 * @param flags Without `owner`, the IDs of the source mean nothing on the members. Without either flag, a file that
 *   exists has its readers already.
 * @throws HekafsError HEKAFS_REFUSED if a written file would be within the reach of users whom a guard has stopped.
 */
export const requireGuardsKept = (
	guards: readonly SourceGuard[],
	{changes, proposed}: {changes: readonly RestoreAction[]; proposed: TreeScan},
	{perms = false, owner = false}: {readonly perms?: boolean; readonly owner?: boolean},
): void => {
	const isExposed = (guard: SourceGuard, path: BytePath): boolean => {
		const directories = listParents(path).map(each => {
			const {mode, uid, gid} = proposed.get(each)!;
			return owner ? {mode, uid, gid} : {...guard, mode};
		});
		return (proposed.get(path)!.mode & 0o044) !== 0 && !isProtectedLike(directories, guard);
	};
	const written = changes.filter(
		({what, kind}) => kind === 'file' && (what === 'make' || (what === 'replace' && (perms || owner))),
	);
	for (const guard of guards) {
		const exposed = written.find(({path}) => isExposed(guard, path));
		if (exposed !== undefined)
			throw new HekafsError(
				'HEKAFS_REFUSED',
				`more users could read ${displayPath(exposed.path)} than its original, which is in the private directory ${guard.name} (${describeAccess(guard)})`,
				{
					remedy:
						'Nothing was changed. Deploy into a directory with that mode and owner. If the files may have more readers, open the directory of the originals, or add --widen.',
				},
			);
	}
};
