/**
 * The messages between `hfs_config lock` and the supervisor of its command. Later versions must keep them: a standby that
 * has waited through a package upgrade starts the new supervisor.
 */

/** The command gets these unchanged. Services take them as requests to reload, to reopen their logs or to stop. */
export const FORWARDED_SIGNALS = ['SIGHUP', 'SIGQUIT', 'SIGUSR1', 'SIGUSR2', 'SIGALRM', 'SIGWINCH'] as const;

/** A message to the supervisor. */
export type SupervisorOrder =
	/** The command may run until this time, by `monotonicMs`. The first such message starts it. */
	| {readonly kind: 'lease'; readonly untilMs: number}
	/** Sends SIGTERM to the command, which may take its time. */
	| {readonly kind: 'stop'}
	| {readonly kind: 'forward'; readonly signal: (typeof FORWARDED_SIGNALS)[number]};

/** The supervisor's only message, sent when the command and all its descendants have ended. */
export type SupervisorResult =
	/** As a shell reports it: 128 plus the number of a fatal signal. */
	{readonly kind: 'exited'; readonly exitCode: number} | {readonly kind: 'expired'};
