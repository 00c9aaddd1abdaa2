/** Tells the admin how to install a missing program. Package names are known only for Debian and its derivatives. */
import {existsSync} from 'node:fs';

const DEBIAN_PACKAGES: Readonly<Partial<Record<string, string>>> = {
	age: 'age',
	bzip2: 'bzip2',
	glfsheal: 'glusterfs-server',
	gluster: 'glusterfs-server',
	glusterd: 'glusterfs-server',
	glusterfs: 'glusterfs-client',
	glusterfsd: 'glusterfs-server',
	openssl: 'openssl',
	tar: 'tar',
	xz: 'xz-utils',
};

/** Whether this machine has apt-get. PATH is ignored, because a remedy runs in the admin's shell. */
export const detectApt = (): boolean => existsSync('/usr/bin/apt-get');

/**
 * Builds the shell command that installs a program.
 * @returns Null without apt-get, or if the program's package is unknown.
 */
export const installProgramCommand = (program: string, hasApt: boolean): string | null => {
	const name = DEBIAN_PACKAGES[program];
	return hasApt && name !== undefined ? `apt-get install -y ${name}` : null;
};

/** Returns one sentence on how to install a program, by default on this machine. */
export const describeInstallation = (program: string, hasApt = detectApt()): string => {
	const command = installProgramCommand(program, hasApt);
	return command === null
		? `Install ${program} with your package manager, or put its directory into PATH.`
		: `Install it with \`${command}\`.`;
};
