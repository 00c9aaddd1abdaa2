/** Builds the command line of every Node.js process that HekaFS starts. scripts/launch.sh does the same for the programs. */

/**
 * Without this flag, SIGUSR1 opens the inspector, through which any local user can run code in the process. With it, the
 * signal stays blocked in all threads.
 */
const NO_INSPECTOR = '--disable-sigusr1';

/**
 * Returns the program and arguments that run this process's Node.js.
 * @param args Options of Node.js, a script, and its arguments.
 */
export const nodeCommand = (...args: readonly string[]): [program: string, ...args: string[]] => [
	process.execPath,
	NO_INSPECTOR,
	...args,
];

/** Returns the command that starts this process's script again, by default with the same arguments. */
export const ownCommand = (args: readonly string[] = process.argv.slice(2)): ReturnType<typeof nodeCommand> =>
	nodeCommand(...process.execArgv.filter(flag => flag !== NO_INSPECTOR), process.argv[1]!, ...args);
