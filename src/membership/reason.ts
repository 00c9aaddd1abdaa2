/** Why the gate is not open, or why the filesystem is not healthy: stable codes, sentences, remedies. */

/** The codes; `docs/OPERATING.md` has an entry for each. Never renamed, never reused. */
export const REASON_CODES = [
	'starting',
	'no-filesystem',
	'no-members',
	'not-joined',
	'mount-failed',
	'mount-unresponsive',
	'markers-unreadable',
	'marker-missing',
	'marker-foreign',
	'marker-invalid',
	'epoch-differs',
	'filesystem-differs',
	'two-filesystems',
	'no-quorum',
	'changing',
	'retired',
	'brick-down',
	'server-down',
	'heals-pending',
	'split-brain',
	'reading-mirror',
	'mirror-incomplete',
	'peer-unreachable',
	'peer-untrusted',
	'members-unknown',
	'port-in-use',
	'stopping',
] as const;
export type ReasonCode = (typeof REASON_CODES)[number];

/** The longest text or remedy. Nodes and commands refuse a report with a longer one. */
export const MAX_REASON_LENGTH = 2000;

export interface Reason {
	readonly code: ReasonCode;
	/** The problem, with the name of the node or marker file. */
	readonly text: string;
	/** Advice for the reader. */
	readonly remedy: string;
}

/** One line of the `reason` file: code, sentence, what to do; tabs and newlines in foreign text are replaced. */
export const formatReason = (reason: Reason): string =>
	[reason.code, reason.text, reason.remedy].map(part => part.replaceAll(/[\t\n\r]/g, ' ')).join('\t');
