/** The form of a line in hekafsd's log. */
import {fstatSync} from 'node:fs';

/** Standard error. */
const STDERR = 2;

/** Of a stream that is written to. */
interface StreamIdentity {
	readonly dev: number;
	readonly ino: number;
}

/**
 * Whether a stream goes to systemd's journal, which adds time and name itself.
 * @param stream from JOURNAL_STREAM, "device:inode" (systemd.exec(5)); a child may have inherited it and write elsewhere
 */
export const isJournal = (stream: string | undefined, {dev, ino}: StreamIdentity): boolean =>
	stream === `${dev}:${ino}`;

/** @returns a function that writes decisions to standard error, whatever DEBUG says: admins look for them */
export const logToStderr = (environment: NodeJS.ProcessEnv): ((text: string) => void) => {
	const bare = isJournal(environment['JOURNAL_STREAM'], fstatSync(STDERR));
	return text => {
		process.stderr.write(bare ? `${text}\n` : `${new Date().toISOString()} hekafsd: ${text}\n`);
	};
};
