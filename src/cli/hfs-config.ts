#!/usr/bin/env node
/** hfs_config: the command with which an admin controls the hekafsd of this node. */
import {CommanderError} from 'commander';
import {describeError, EXIT, HekafsError, type ExitCode} from '../errors.ts';
import {errorBody} from '../http/answers.ts';
import {nameProcess} from '../daemon/process-name.ts';
import {limitExit} from '../posix/exit.ts';
import {usageErrorOf} from '../settings/config-values.ts';
import {buildProgram} from './program.ts';
import {processTerminal, type Terminal} from './terminal.ts';

/** `hfs_config: what failed`, then what to do, in indented lines. */
const report = (terminal: Terminal, error: unknown, json: boolean): ExitCode => {
	terminal.err(`hfs_config: ${describeError(error)}\n`);
	// With `--json`, errors are JSON, too: one line, since some commands print an object in each.
	if (json) terminal.out(`${JSON.stringify({error: errorBody(error)})}\n`);
	return error instanceof HekafsError ? error.exitCode : EXIT.failure;
};

const run = async (args: readonly string[], terminal: Terminal, signal: AbortSignal): Promise<ExitCode> => {
	let code: ExitCode = EXIT.ok;
	const json = args.includes('--json');
	const program = buildProgram(terminal, signal, result => (code = result));
	if (args.length === 0) {
		terminal.err(program.helpInformation());
		return EXIT.usage;
	}
	try {
		const asked = args[0] === 'help' ? [...args.slice(1), '--help'] : args;
		await program.parseAsync(asked, {from: 'user'});
		return code;
	} catch (error) {
		if (!(error instanceof CommanderError)) return report(terminal, error, json);
		return error.exitCode === 0 ? EXIT.ok : report(terminal, usageErrorOf(error, 'hfs_config --help'), json);
	}
};

nameProcess('hfs_config');
limitExit();
const interrupted = new AbortController();
// Not `once`: see until-signal.ts. A second signal ends the program at once.
for (const signal of ['SIGINT', 'SIGTERM'] as const)
	process.on(signal, () => {
		if (interrupted.signal.aborted) process.exit(EXIT.failure);
		interrupted.abort(
			new HekafsError('HEKAFS_INTERNAL', `ended by ${signal}`, {
				remedy: 'What hekafsd has begun it completes or undoes; see `hfs_config status`.',
			}),
		);
	});
// `hfs_config status | head` must not end with a stack trace.
process.stdout.on('error', () => process.exit(EXIT.failure));
process.exitCode = await run(process.argv.slice(2), processTerminal(), interrupted.signal);
