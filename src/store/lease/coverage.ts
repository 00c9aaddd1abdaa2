/** Describes for which paths a proof has found the mirror current. Pure. */
import {type BytePath, getParentPath, listAncestors} from '../../system/util/byte-path.ts';
import {type ProvedMirror} from '../tree/reader.ts';
import {listScopesOfPath, overlapsScope, type Scope} from './protocol.ts';

/** A proof in a form that hekafsd can send to `hfs_config`. */
export interface MirrorCoverage {
	/** The mirror's directory. */
	readonly directory: string;
	/** See `MirrorUpdater.listOutdatedPaths`. */
	readonly outdated: readonly BytePath[];
	/** The scopes that may have changes which are in no journal. */
	readonly unproved: readonly Scope[];
}

/** Returns `ProvedMirror.covers`; see `MirrorCoverage`. */
export const compileCovers = (
	outdated: readonly BytePath[],
	unproved: readonly Scope[],
): ProvedMirror['covers'] => {
	const [subtrees, parents] = [new Set(outdated), new Set(outdated.map(getParentPath))];
	return path =>
		!parents.has(path) &&
		![path, ...listAncestors(path)].some(each => subtrees.has(each)) &&
		!listScopesOfPath(path).some(scope => overlapsScope(unproved, scope));
};

/** Prepares a coverage for the lookups of a `ProvedTree`. */
export const compileCoverage = ({directory, outdated, unproved}: MirrorCoverage): ProvedMirror => ({
	directory,
	covers: compileCovers(outdated, unproved),
});
