/** Keeps `--perms` from showing files to the users that a directory of the source has kept out. */
import {realpathSync, statSync} from 'node:fs';
import {dirname} from 'node:path';
import {type RestoreAction} from '../../store/backup/restore-plan.ts';
import {type TreeScan} from '../../store/backup/scan.ts';
import {displayPath} from '../../store/journal/log.ts';
import {HekafsError} from '../../system/errors.ts';
import {lookUpAccount} from '../../system/util/accounts.ts';
import {type BytePath} from '../../system/util/byte-path.ts';
import {type EntryAccess} from './access-rules.ts';
import {describeAccess, isProtectedLike} from './exposure.ts';
import {listParents} from './past-plan.ts';

/** A directory at or above a source, with its name for messages. */
export type SourceGuard = EntryAccess & {readonly name: string};

const STICKY = 0o1000;

/**
 * Lists the private directories above a local one. A home directory and a temporary one do not count: they are private
 * whatever they contain, and checkouts are made there.
 * @throws The system error.
 */
export const listPrivateAncestors = (directory: string): SourceGuard[] => {
	const name = dirname(realpathSync(directory));
	if (name === '/') return [];
	const {mode, uid, gid} = statSync(name);
	const isGuard =
		(mode & 0o001) === 0 &&
		(statSync(dirname(name)).mode & STICKY) === 0 &&
		lookUpAccount('passwd', uid).split(':')[5] !== name;
	return [...(isGuard ? [{name, mode: mode & 0o7777, uid, gid}] : []), ...listPrivateAncestors(name)];
};

/**
 * @param takesOwners Whether the IDs of the source mean anything on the members.
 * @throws HekafsError HEKAFS_REFUSED if a written file would be within the reach of users whom a guard has stopped.
 */
export const requireGuardsKept = (
	guards: readonly SourceGuard[],
	{top, changes, proposed}: {top: BytePath; changes: readonly RestoreAction[]; proposed: TreeScan},
	takesOwners: boolean,
): void => {
	const isExposed = (guard: SourceGuard, path: BytePath): boolean => {
		const directories = listParents(path).map(each => {
			const {mode, uid, gid} = proposed.get(each)!;
			return takesOwners ? {mode, uid, gid} : {...guard, mode};
		});
		return (proposed.get(path)!.mode & 0o044) !== 0 && !isProtectedLike(directories, guard);
	};
	const written = changes.filter(({what, kind}) => what !== 'remove' && kind === 'file');
	for (const guard of guards) {
		const exposed = written.find(({path}) => isExposed(guard, path));
		if (exposed !== undefined)
			throw new HekafsError(
				'HEKAFS_REFUSED',
				`more users could read ${displayPath(exposed.path)} than its original, which is in the private directory ${guard.name} (${describeAccess(guard)})`,
				{
					remedy: `Nothing was changed. First give ${top === '' ? 'the mount point' : displayPath(top)} that mode and owner. If the files may have more readers, add --widen.`,
				},
			);
	}
};
