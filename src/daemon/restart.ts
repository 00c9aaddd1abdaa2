/** Whether the service manager ends hekafsd only to start it again: then the next one takes over what users have open. (ADR-0081) */
import {readdirSync, readlinkSync, statSync} from 'node:fs';
import path from 'node:path';
import {findProcessesBelow} from '../gluster/process.ts';
import {readOrNothing} from '../posix/process-status.ts';
import {type Run} from '../programs/command.ts';

const LOOK_LIMIT_MS = 3000;

/** @param jobs what `systemctl list-jobs --no-legend --plain UNIT` prints: number, unit, type and state */
export const isRestartAmong = (jobs: string): boolean => /^\s*\d+\s+\S+\s+restart\s/m.test(jobs);

/** The unit of a process. @param cgroups text of /proc/PID/cgroup */
export const unitIn = (cgroups: string): string | undefined =>
	cgroups
		.trim()
		.split('\n')
		.map(line => path.basename(line))
		.find(name => name.endsWith('.service'));

/** Whether a GlusterFS process that hekafsd has started runs a program that was replaced since: a restart is to end it. */
const isGlusterOutdated = async (runDirectory: string): Promise<boolean> => {
	const programs = (await findProcessesBelow(runDirectory)).map(({pid}) => readlinkSync(`/proc/${pid}/exe`));
	return programs.some(program => program.endsWith(' (deleted)'));
};

/** Changes when a certificate does. @param directory of `--tls`; it may be absent */
export const stampOfTls = (directory: string): string => {
	try {
		return readdirSync(directory)
			.map(name => `${name} ${statSync(path.join(directory, name)).mtimeMs}`)
			.join('\n');
	} catch {
		return '';
	}
};

export interface GlusterUses {
	/** The directory of `--run`. */
	readonly run: string;
	/** The directory of `--tls`. */
	readonly tls: string;
	/** Its stamp when hekafsd started. */
	readonly tlsBefore: string;
}

/** Whether hekafsd is to start again, and its GlusterFS processes are not. */
export const mayHandOver = async (
	{run: runDirectory, tls, tlsBefore}: GlusterUses,
	run: Run,
): Promise<boolean> => {
	const unit = unitIn(readOrNothing('/proc/self/cgroup'));
	if (process.env['NOTIFY_SOCKET'] === undefined || unit === undefined) return false;
	try {
		const options = {timeoutMs: LOOK_LIMIT_MS};
		const {stdout} = await run('systemctl', ['list-jobs', '--no-legend', '--plain', unit], options);
		return (
			isRestartAmong(stdout) && stampOfTls(tls) === tlsBefore && !(await isGlusterOutdated(runDirectory))
		);
	} catch {
		return false;
	}
};
