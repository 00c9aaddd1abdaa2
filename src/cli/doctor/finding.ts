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
	/** What to do. */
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
	/** The cause; empty if another item gives it. */
	readonly text: string;
}

/** A check yields these items, and has passed if it yields none. */
export type CheckItem = Finding | UncheckedItem;

/** The catalogue's links are relative to the troubleshooting guide. */
const expandLinks = (markdown: string): string =>
	markdown
		.replaceAll('](#', '](TROUBLESHOOTING.md#')
		.replaceAll(/\[([^\]]+)\]\(([^)]+)\)/g, '$1 (see docs/guides/$2)');

/**
 * Builds a finding, taking its check, severity and impact from the catalogue.
 * @param remedy By default, the catalogue's text, for this node and without a command.
 */
export const createFinding = (
	code: FindingCode,
	subject: string,
	text: string,
	{on = null, command = null, text: advice = expandLinks(CATALOGUE[code].help[1])}: Partial<Remedy> = {},
): Finding => {
	const [check, severity, why] = CATALOGUE[code].finding;
	return {code, check, severity, subject, text, why, remedy: {on, command, text: advice}};
};
