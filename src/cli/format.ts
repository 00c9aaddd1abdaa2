/** Formats counts, sizes and ages for terminal output. */

/** Formats a count with its noun: `1 file`, `2 files`. */
export const formatCount = (count: number, singular: string, plural = `${singular}s`): string =>
	`${count} ${count === 1 ? singular : plural}`;

const SIZE_UNITS = ['KiB', 'MiB', 'GiB', 'TiB'];

/** Formats a byte count in binary units: `4 B`, `1.5 KiB`. */
export const formatSize = (bytes: number): string => {
	let [value, unit] = [bytes, 'B'];
	for (const larger of SIZE_UNITS) if (value >= 1024) [value, unit] = [value / 1024, larger];
	return `${unit === 'B' ? value : value.toFixed(1)} ${unit}`;
};

/** Formats an age in its largest whole unit: `3s ago`, `4m ago`, `2h ago`, `5d ago`. */
export const formatAge = (ageMs: number): string => {
	const seconds = Math.max(0, Math.floor(ageMs / 1000));
	if (seconds < 60) return `${seconds}s ago`;
	if (seconds < 3600) return `${Math.floor(seconds / 60)}m ago`;
	if (seconds < 86_400) return `${Math.floor(seconds / 3600)}h ago`;
	return `${Math.floor(seconds / 86_400)}d ago`;
};
