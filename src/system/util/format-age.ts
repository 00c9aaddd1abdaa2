/** Formats an age in its largest whole unit: `3s ago`, `4m ago`, `2h ago`, `5d ago`. */
export const formatAge = (ageMs: number): string => {
	const seconds = Math.max(0, Math.floor(ageMs / 1000));
	if (seconds < 60) return `${seconds}s ago`;
	if (seconds < 3600) return `${Math.floor(seconds / 60)}m ago`;
	if (seconds < 86_400) return `${Math.floor(seconds / 3600)}h ago`;
	return `${Math.floor(seconds / 86_400)}d ago`;
};
