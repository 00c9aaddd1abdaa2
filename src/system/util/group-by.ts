/** Groups items by a key, in their order. Node.js 20 lacks `Map.groupBy`. */
export const groupBy = <T, K>(items: Iterable<T>, getKey: (item: T) => K): Map<K, T[]> => {
	const groups = new Map<K, T[]>();
	for (const item of items) {
		const key = getKey(item);
		const group = groups.get(key) ?? [];
		group.push(item);
		groups.set(key, group);
	}
	return groups;
};
