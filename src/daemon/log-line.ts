/** Formats the lines of hekafsd's log. */
import {fstatSync} from 'node:fs';

/** Standard error. */
const STDERR = 2;

/** The device and inode of an output stream. */
interface StreamIdentity {
	readonly dev: number;
	readonly ino: number;
}

/**
 * Whether a stream goes to systemd's journal, which adds the time and process name itself.
 * @param stream The value of JOURNAL_STREAM, "device:inode" (systemd.exec(5)). A child may inherit it but write
 *   elsewhere.
 */
export const isJournal = (stream: string | undefined, {dev, ino}: StreamIdentity): boolean =>
	stream === `${dev}:${ino}`;

/** Creates the logger for messages to admins. It writes to standard error regardless of DEBUG. */
export const createStderrLogger = (environment: NodeJS.ProcessEnv): ((text: string) => void) => {
	const bare = isJournal(environment['JOURNAL_STREAM'], fstatSync(STDERR));
	return text => {
		process.stderr.write(bare ? `${text}\n` : `${new Date().toISOString()} hekafsd: ${text}\n`);
	};
};
