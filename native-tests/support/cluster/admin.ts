/**
 * Lab hosts in the state in which an admin starts: glusterd runs, the HekaFS commands are in PATH, and nothing is
 * configured.
 */
import {mkdir, writeFile} from 'node:fs/promises';
import {join} from 'node:path';
import {type Host} from '../lab/lab-host.ts';
import {Lab} from '../lab/lab.ts';
import {repositoryPath} from '../programs.ts';
import {type CommandResult} from '../lab/run-command.ts';

/** Under /srv, which is private to each host. /usr and /root are shared with the machine. */
const BIN = '/srv/bin';
const HOME = '/srv/home';
const COMMAND_TIMEOUT_MS = 120_000;

/** The environment of root's shell on a host. */
export const ADMIN_ENV = {
	PATH: `${BIN}:${process.env['PATH'] ?? ''}`,
	HOME,
	EXAMPLES: join(repositoryPath, 'examples'),
};

/** A root shell on one host. */
export interface Admin {
	readonly host: Host;
	/** Runs a command line in bash as root. */
	bash(line: string): Promise<CommandResult>;
}

/** A lab with a root shell on each host. Disposal destroys the lab. */
export interface AdminLab extends AsyncDisposable {
	readonly lab: Lab;
	on(name: string): Admin;
}

/**
 * Installs wrappers for `hekafsd` and `hfs_config` on a host and returns a root shell that finds them.
 * @param build The directory on the host that contains `dist/bin`.
 */
export const createAdmin = async (host: Host, build = repositoryPath): Promise<Admin> => {
	const machinePath = (path: string): string => join(host.directory, path);
	for (const path of [BIN, HOME]) await mkdir(machinePath(path), {recursive: true});
	for (const [name, program] of Object.entries({hekafsd: 'hekafsd.js', hfs_config: 'hfs-config.js'})) {
		const text = `#!/bin/sh\nexec "${process.execPath}" "${join(build, 'dist/bin', program)}" "$@"\n`;
		await writeFile(machinePath(join(BIN, name)), text, {mode: 0o755});
	}
	return {
		host,
		bash: line => host.exec(['bash', '-c', line], {cwd: '/', env: ADMIN_ENV, timeoutMs: COMMAND_TIMEOUT_MS}),
	};
};

/** Starts hosts h1 to hN, each with a glusterd that has no peers. */
export const startAdminLab = async (count: number): Promise<AdminLab> => {
	const lab = await Lab.up(count);
	const [...hosts] = lab.hosts;
	try {
		await Promise.all(hosts.map(host => host.startGlusterd()));
		const admins = new Map<string, Admin>();
		for (const host of hosts) admins.set(host.name, await createAdmin(host));
		return {
			lab,
			on: name => admins.get(name)!,
			[Symbol.asyncDispose]: async () => lab[Symbol.asyncDispose](),
		};
	} catch (error) {
		await lab[Symbol.asyncDispose]();
		throw error;
	}
};
