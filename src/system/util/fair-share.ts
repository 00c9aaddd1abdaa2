/** Selects the items to keep within a size limit, so that no group displaces the others. Pure. */

interface Candidate {
	readonly bytes: number;
	/** The groups that it belongs to, outermost first. */
	readonly keys: readonly string[];
}

const measure = (candidates: readonly Candidate[]): number =>
	candidates.reduce((sum, {bytes}) => sum + bytes, 0);

/**
 * Gives each group at most an equal share of what the smaller groups leave (hierarchical max-min fairness).
 * @param candidates Newest first.
 */
export const shareFairly = <T extends Candidate>(
	candidates: readonly T[],
	limitBytes: number,
	level = 0,
): readonly T[] => {
	if (limitBytes <= 0) return [];
	if (measure(candidates) <= limitBytes) return candidates;
	let remaining = limitBytes;
	if (candidates.every(({keys}) => keys.length <= level))
		return candidates.filter(({bytes}) => (remaining -= bytes) + bytes > 0);
	const groups = [...Map.groupBy(candidates, ({keys}) => keys[level]).values()]
		.map(members => ({members, bytes: measure(members)}))
		.sort((a, b) => a.bytes - b.bytes);
	return groups.flatMap(({members}, i) => {
		const kept = shareFairly(members, remaining / (groups.length - i), level + 1);
		remaining -= measure(kept);
		return kept;
	});
};
