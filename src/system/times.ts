/** The times that several parts of hekafsd depend on, in ms. A protocol's own constants stay beside the protocol. */

export const times = {
	/** How often a job that events wake runs without one. */
	fallbackMs: 30_000,
} as const;
