/** The results of the doctor's checks: findings and their remedies. */
import {
	CATALOGUE,
	type CheckName,
	type FindingCode,
	type ReasonCode,
	type Severity,
} from '../../membership/catalogue.ts';

/** States that usually end within seconds. Observations made during them are unreliable. */
const TRANSIENT_REASONS: ReadonlySet<ReasonCode> = new Set(['starting', 'changing', 'stopping']);
/** Whether a status reason describes a transient state. */
export const isTransientReason = (code: ReasonCode): boolean => TRANSIENT_REASONS.has(code);

export interface Remedy {
	/** The node on which to run the command; null for this node. */
	readonly on: string | null;
	/** Lines for a root shell; null if the fix is manual. */
	readonly command: string | null;
	/** What to do, in full sentences. */
	readonly text: string;
}

export interface Finding {
	readonly code: FindingCode | ReasonCode;
	readonly check: CheckName;
	readonly severity: Severity;
	/** A node's UUID, a path or a name. */
	readonly subject: string;
	/** The problem, in one sentence. */
	readonly text: string;
	/** The impact; empty for a node's reason. */
	readonly why: string;
	readonly remedy: Remedy;
}

/** A check, or a part of one, that could not run. */
export interface UncheckedItem {
	readonly check: CheckName;
	readonly text: string;
}

/** The result of one check. */
export interface DoctorCheckResult {
	readonly findings: readonly Finding[];
	readonly unchecked: readonly UncheckedItem[];
	/** Checks that must not count as passed. A finding or an `unchecked` entry already gives the reason. */
	readonly skipped?: readonly CheckName[];
}

/** Builds a finding, taking its check, severity and impact from the catalogue. */
export const createFinding = (code: FindingCode, subject: string, text: string, remedy: Remedy): Finding => {
	const [check, severity, why] = CATALOGUE[code].finding;
	return {code, check, severity, subject, text, why, remedy};
};

/** Builds a remedy to apply on this node. */
export const localRemedy = (command: string | null, text: string): Remedy => ({on: null, command, text});
/** Builds a remedy to apply on another node. */
export const remoteRemedy = (on: string, command: string | null, text: string): Remedy => ({
	on,
	command,
	text,
});

/** Quotes an argument for a POSIX shell, if necessary. */
export const shellQuote = (argument: string): string =>
	/^[\w@%+=:,./-]+$/.test(argument) ? argument : `'${argument.replaceAll("'", "'\\''")}'`;
