/** Watches a client's log for a fault that the client reports nowhere else. */
import {parseLogLine} from './daemon.ts';
import {LogTail} from './log-tail.ts';

/** Logged by `__is_dentry_cyclic` in GlusterFS 10.3 and 11.1. The origin has a slash, which no quoted name can have. */
export const isCycleMessage = (text: string): boolean => {
	const line = parseLogLine(text);
	return line?.from.endsWith('/inode') === true && line.message.startsWith('detected cyclic loop');
};

/** The log of one mount, from the first check on. */
export class ClientLog extends LogTail {
	#hasCycle = false;
	#isReading = false;

	/**
	 * Whether the client has refused a directory because its outdated dentries would form a cycle. That directory gives
	 * ENOENT until the mount is replaced (GLUSTER.md G41). The log's disk may be stalled, so this only starts a read,
	 * and returns the result of the earlier ones.
	 */
	hasDentryCycle(): boolean {
		if (!this.#isReading) void this.#check();
		return this.#hasCycle;
	}

	async #check(): Promise<void> {
		this.#isReading = true;
		this.#hasCycle ||= (await this.readNewText()).split('\n').some(isCycleMessage);
		this.#isReading = false;
	}
}
