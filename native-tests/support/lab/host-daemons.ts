/** Starts and stops the daemons of a lab host: glusterd and hekafsd. */
import {readFileSync} from 'node:fs';
import {type HostProcess} from './host-process.ts';
import {type Namespaces} from './namespaces.ts';
import {hekafsdPath} from '../programs.ts';
import {type CommandResult} from './run-command.ts';
import {waitFor} from '../wait-for.ts';

const DEFAULT_MOUNTPOINT = '/etc/hekafs';

/** The part of a lab host that is needed to start daemons on it. */
interface DaemonHost {
	readonly name: string;
	readonly namespaces: Namespaces;
	exec(argv: readonly string[]): Promise<CommandResult>;
	run(argv: readonly string[]): Promise<string>;
	spawn(argv: readonly string[], env?: Readonly<Record<string, string>>): Promise<HostProcess>;
}
export interface HekafsdOptions {
	/**
	 * Whether hekafsd runs in a new session. Otherwise all hekafsd processes share one autogroup, and on a saturated
	 * machine together get the CPU share of one GlusterFS daemon.
	 * @see sched(7)
	 */
	readonly hasOwnSession?: boolean;
	/** Extra command-line flags. */
	readonly flags?: readonly string[];
	readonly env?: Readonly<Record<string, string>>;
	/** Must match `flags`. Default: `/etc/hekafs`. */
	readonly mountpoint?: string;
	/** Path of hekafsd.js. Default: this build's. */
	readonly program?: string;
}

/**
 * Returns the type of the topmost filesystem mounted at `path` on the host, or null. Reads only the mount table, so it
 * cannot hang.
 */
export const readFilesystemType = (host: DaemonHost, path: string): string | null => {
	const table = readFileSync(`/proc/${host.namespaces.initPid}/mountinfo`, 'utf8');
	// Fields of proc_pid_mountinfo(5): the fifth is the mount point; the type is the first one after the lone hyphen.
	const types = table.split('\n').flatMap(line => {
		const [before, after] = line.split(' - ');
		return before?.split(' ')[4] === path && after !== undefined ? [after.split(' ')[0]!] : [];
	});
	return types.at(-1) ?? null;
};

/** Starts glusterd as Debian's unit does (daemonized, with a pid file) and waits until the `gluster` command works. */
export const startGlusterd = async (host: DaemonHost): Promise<void> => {
	await host.run(['glusterd', '-p', '/run/glusterd.pid', '--log-level', 'INFO']);
	await waitFor(async () => (await host.exec(['gluster', '--mode=script', 'pool', 'list'])).exitCode === 0, {
		what: `glusterd of ${host.name} answers`,
		intervalMs: 100,
	});
};

/**
 * Starts hekafsd in the foreground and waits until both its log and the mount table show the overlay as mounted.
 * @throws Error with the daemon's output if it exits or times out.
 */
export const startHekafsd = async (
	host: DaemonHost,
	{
		flags = [],
		env,
		mountpoint = DEFAULT_MOUNTPOINT,
		program = hekafsdPath,
		hasOwnSession = false,
	}: HekafsdOptions = {},
): Promise<HostProcess> => {
	const argv = ['node', program, '--foreground', ...flags];
	const daemon = await host.spawn(hasOwnSession ? ['setsid', ...argv] : argv, env);
	try {
		// The mount table alone is not enough: it may still list the mount of a killed daemon.
		await waitFor(() => daemon.output().includes('hekafsd: mounted') || !daemon.running(), {
			what: `hekafsd of ${host.name} mounts ${mountpoint}`,
		});
		if (!daemon.running() || readFilesystemType(host, mountpoint) !== 'fuse.hekafs')
			throw new Error(`hekafsd of ${host.name} exited`);
	} catch (error) {
		await daemon[Symbol.asyncDispose]();
		throw new Error(`hekafsd of ${host.name} did not start; output:\n${daemon.output()}`, {cause: error});
	}
	return daemon;
};

/**
 * Stops hekafsd with SIGTERM and returns its exit code.
 * @throws Error if it is still running after `DEFAULT_TIMEOUT_MS`.
 */
export const stopHekafsd = async (daemon: HostProcess): Promise<number | null> => {
	daemon.signal('SIGTERM');
	await waitFor(() => !daemon.running(), {
		what: 'hekafsd exits after SIGTERM',
	});
	return daemon.exited;
};
