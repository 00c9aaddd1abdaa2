/** Runs an ordinary program with a time limit for all its descendants (supervisor-process.ts). */
import {extname} from 'node:path';
import {fileURLToPath} from 'node:url';
import {type SandboxExit, spawnSandboxed} from './sandbox.ts';
import {nodeCommand} from './node-command.ts';

const SUPERVISOR = fileURLToPath(new URL(`supervisor-process${extname(import.meta.url)}`, import.meta.url));

export interface SupervisedExit extends SandboxExit {
	/** The number of descendants that were still running when the program ended. */
	readonly killed: number;
}

interface SupervisedProcess {
	/** Resolves only when the program and all its descendants have exited, even after a timeout. */
	readonly ended: Promise<SupervisedExit>;
	readonly kill: () => void;
}

/**
 * Starts a program with this process's privileges and resource limits. Its standard streams are pipes, and it may print
 * any amount, of which the beginning is retained.
 */
export const runSupervised = (
	program: string,
	{env, input, limitMs}: {env: Readonly<Record<string, string>>; input: Uint8Array; limitMs: number},
): SupervisedProcess => {
	let exit: SupervisedExit | undefined;
	const {ended, kill} = spawnSandboxed(nodeCommand(SUPERVISOR, String(limitMs), program), {
		env,
		input,
		isSupervisor: true,
		// Cast: the supervisor sends nothing else.
		onMessage: message => (exit = message as SupervisedExit),
	});
	return {ended: ended.then(own => exit ?? {...own, code: null, killed: 0}), kill};
};
