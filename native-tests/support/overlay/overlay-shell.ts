/** Runs shell scripts against an overlay and its backing filesystem. */
import {type ExecutionContext} from 'ava';
import {type ChildResult, run} from '../child.ts';
import {DEFAULT_TIMEOUT_MS} from '../wait-for.ts';

export interface OverlayShell {
	/** Runs a shell script with `$M` (mount point) and `$B` (backing) set. Failure is reported in the result. */
	readonly sh: (script: string, timeoutMs?: number) => Promise<ChildResult>;
	/**
	 * Runs a shell script with `set -eu` and fails the test if it fails. In the script, `fails COMMAND` asserts that a
	 * command fails.
	 * @returns The trimmed standard output.
	 */
	readonly ok: (script: string, timeoutMs?: number) => Promise<string>;
}

interface ShellTarget {
	/** The `nsenter` prefix of a lab host. Empty for this machine. */
	readonly prefix: readonly string[];
	/** The values of `$M` and `$B`. */
	readonly mnt: string;
	readonly back: string;
	/** Returns the overlay's log, for the message of a failure. */
	readonly readLog: () => string;
}

/** Exit codes of 126 and above mean that the command did not run or was killed. */
const FAILS = `fails() {
	local code=0
	"$@" || code=$?
	((code > 0 && code < 126)) || { echo "$* ended with $code"; false; }
}`;
/** `set -e` ignores the status of a command that begins with `!`. */
const NEGATED = /(^|;)\s*! /m;

/** Creates a shell whose failures count against the test `t`. */
export const createOverlayShell = (
	t: ExecutionContext,
	{prefix, mnt, back, readLog}: ShellTarget,
): OverlayShell => {
	const [program, ...args] = [...prefix, '/bin/bash', '-c'];
	const sh = (script: string, timeoutMs = DEFAULT_TIMEOUT_MS): Promise<ChildResult> =>
		run(program, [...args, `M='${mnt}' B='${back}'; cd /; ${script}`], timeoutMs);
	const ok = async (script: string, timeoutMs?: number): Promise<string> => {
		if (NEGATED.test(script)) throw new Error(`write "fails COMMAND" for "! COMMAND": ${script}`);
		const result = await sh(`set -eu; ${FAILS}; ${script}`, timeoutMs);
		if (result.code !== 0 || result.timedOut) {
			const outcome = result.timedOut ? 'timed out' : `exited with ${String(result.code)}`;
			t.fail(`${script}\n${outcome}: ${result.stdout}\n${result.stderr}\n${readLog()}`);
		}
		return result.stdout.trim();
	};
	return {sh, ok};
};
