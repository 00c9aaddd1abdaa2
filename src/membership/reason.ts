/**
 * Reasons explain why the write gate is closed or the filesystem is not healthy: a stable code, a description and a
 * remedy.
 */
import {type NodeUuid} from './ids.ts';
import {type ReasonCode} from './catalogue.ts';
import {escapeControls} from '../system/util/terminal-text.ts';

/** Maximum length of a text or remedy. A status report with a longer one is rejected. */
export const MAX_REASON_LENGTH = 2000;

/** What a reason is about, if that is not simply the reporting node or the filesystem. */
export interface ReasonSubject {
	/** The UUID of a config server. */
	readonly node?: NodeUuid | undefined;
	/** The address of that server, or of a clone. */
	readonly address?: string | undefined;
	/** The address to record for a node. Absent if it is unknown, or if the machine may be a clone. */
	readonly newAddress?: string | undefined;
	/** A file name in `.hekafs/markers`. */
	readonly marker?: string | undefined;
	/** The brick directory. */
	readonly directory?: string | undefined;
	readonly port?: number | undefined;
}

/** The causes of `brick-down`. */
export const REASON_CAUSES = [
	'start-failed',
	'port-in-use',
	'disk-full',
	'inodes-full',
	'quota-exceeded',
	'disk-failing',
	'link-failing',
	'rolled-back',
	'lost',
] as const;

/** Programs decide by `code`, `subject` and `cause`, never by the text. */
export interface Reason {
	readonly code: ReasonCode;
	/** The problem, naming the node or file. Lower case without a final period, because it is chained into errors. */
	readonly text: string;
	/** What the admin should do, in full sentences. */
	readonly remedy: string;
	readonly subject?: ReasonSubject | undefined;
	readonly cause?: (typeof REASON_CAUSES)[number] | undefined;
}

/**
 * Formats one line of the `reason` file: code, text and remedy, separated by tabs. Tabs and newlines within them
 * become spaces, and other control characters are escaped.
 */
export const formatReason = (reason: Reason): string =>
	[reason.code, reason.text, reason.remedy]
		.map(part => escapeControls(part.replaceAll(/[\t\n\r]/g, ' ')))
		.join('\t');
