/** Numbered releases of a directory for `hfs_config apply`, and commits that pause at a step. */
import {type PausePoint} from '../../../src/system/util/pause-point.ts';

import {type Host} from '../lab/lab-host.ts';
import {waitFor} from '../wait-for.ts';
import {ROOT, PAUSE_DIRECTORY} from './cluster.ts';

export const RELEASE_SOURCE = '/srv/release';
export const RELEASE_TARGET = `${ROOT}/app`;
export const APPLY_RELEASE = [
	'apply',
	RELEASE_SOURCE,
	RELEASE_TARGET,
	'--delete',
	'--perms',
	'--widen',
	'--yes',
];

/** Lists the entries of a release with their modes and contents. */
export const listRelease = async (host: Host, directory = RELEASE_TARGET): Promise<string> =>
	host.shell(
		`cd ${directory} && find . -mindepth 1 -printf '%p %y %m %l\\n' | sort && grep -r . | sort`,
		[],
		{timeoutMs: 90_000},
	);

/** Writes a release that needs every kind of step after the previous one, and returns its listing. */
export const writeRelease = async (host: Host, number: number): Promise<string> => {
	const [file, directory, mode] = number % 2 === 0 ? ['x', 'y', 755] : ['y', 'x', 750];
	await host.shell(`set -e; rm -rf ${RELEASE_SOURCE}; mkdir -p ${RELEASE_SOURCE}; cd ${RELEASE_SOURCE}
		mkdir -p kept new${number}/deep ${directory}; chmod ${mode} kept; ln -s new${number} link; echo same >same
		for f in a b kept/c only${number} new${number}/deep/d ${file} ${directory}/e; do echo ${number} >$f; done`);
	return listRelease(host, RELEASE_SOURCE);
};

/** Starts a command on a host, and waits until its transaction has paused. */
export const pauseCommit = async (host: Host, point: PausePoint, args = APPLY_RELEASE) => {
	await host.shell(`mkdir -p ${PAUSE_DIRECTORY} && cd ${PAUSE_DIRECTORY} && rm -f * && echo ${point} >at`);
	const ended = host.hfs(args, {timeoutMs: 120_000});
	await waitFor(async () => host.exists(`${PAUSE_DIRECTORY}/paused`), {what: `the commit reaches ${point}`});
	return {ended, resume: async () => host.run(['rm', `${PAUSE_DIRECTORY}/paused`]).then(async () => ended)};
};

/** Waits until a server's brick has no transaction, for at most the minute that users are promised. */
export const waitForNoTransaction = async (server: Host): Promise<void> => {
	await waitFor(async () => (await server.shell('ls /var/lib/hekafs/bricks/*/.hekafs/transactions')) === '', {
		what: `${server.name} has no transaction`,
		deadlineMs: 60_000,
		intervalMs: 300,
	});
};

/** Returns the ID in the output of `apply`. */
export const findCommitId = (output: string): string => /(?:undo|ID) ([0-9a-f]{12})/.exec(output)![1]!;
