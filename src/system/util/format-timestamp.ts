/** Formats a time for a file name, as `20240501T100000Z`, which sorts by time and needs no quoting. */
export const formatTimestamp = (now: Date): string => now.toISOString().replaceAll(/[-:]|\.\d+/g, '');
