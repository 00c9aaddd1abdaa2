/** Watches the local brick's log for a fault that the brick reports nowhere else. */
import {resolveGfid} from './brick-tree.ts';
import {extractErrorMessages} from './daemon.ts';
import {LogTail} from './log-tail.ts';

/** Logged by `resolve_entry_simple` in GlusterFS 10.3 and 11.1. */
const NOT_A_DIRECTORY = /^([0-9a-f-]{36}): parent type not directory /;

/** The log of the local brick. Call `skip` after stopping the brick. */
export class BrickLog extends LogTail {
	/**
	 * Searches new log lines for a directory that the running brick mistakes for a symbolic link. The brick rejects
	 * every name in that directory until it is restarted (GLUSTER.md G14).
	 * @param brick The brick directory.
	 * @returns The directory's gfid; undefined if there is none or the log is unreadable.
	 */
	async findMistypedDirectory(brick: string): Promise<string | undefined> {
		for (const message of extractErrorMessages(await this.readNewText())) {
			const gfid = NOT_A_DIRECTORY.exec(message)?.[1];
			// Verify on disk: the log quotes user-chosen names, and a restart only helps if the brick is wrong.
			if (gfid !== undefined && (await resolveGfid(brick, gfid).catch(() => undefined))?.isDirectory)
				return gfid;
		}
		return undefined;
	}
}
