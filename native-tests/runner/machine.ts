/** Finds out whether this machine can run native tests, by trying what they need. */
import {mkdtemp, rm} from 'node:fs/promises';
import {tmpdir} from 'node:os';
import {join} from 'node:path';
import {runCommand} from '../support/lab/run-command.ts';

/** Why a machine cannot run a cluster. */
export interface Limitation {
	/** The most that it can run. */
	readonly ability: 'mount' | 'unit';
	/** The cause and what to do. */
	readonly reason: string;
}

const IN_NAMESPACES = 'unshare --net --mount --pid --uts --ipc --fork --mount-proc';
/** Each script runs in an empty directory, and only if those before it have succeeded. */
const PROBES: ReadonlyArray<readonly [script: string, ability: Limitation['ability'], reason: string]> = [
	['[ $(id -u) = 0 ]', 'unit', 'this user is not root. Use sudo.'],
	[
		'[ -c /dev/fuse ] || modprobe fuse; [ -c /dev/fuse ] && : <>/dev/fuse',
		'unit',
		'/dev/fuse is not available. Load the module fuse, or start the container with --device /dev/fuse.',
	],
	[
		'mkdir m && mount -t tmpfs tmpfs m && umount m',
		'unit',
		'mounting is not permitted. Start the container with --privileged.',
	],
	[`${IN_NAMESPACES} true`, 'mount', 'namespaces cannot be created. Start the container with --privileged.'],
	[
		`${IN_NAMESPACES} sh -c 'ip link add type veth && ip link add type bridge'`,
		'mount',
		'network devices cannot be created. Load the modules veth and bridge, or start the container with --privileged.',
	],
	[
		`${IN_NAMESPACES} mount -t overlay -o lowerdir=/etc:/var/log overlay m`,
		'mount',
		'overlayfs cannot be mounted. Load the module overlay.',
	],
	[
		'setfattr -n trusted.probe -v 1 m',
		'mount',
		'the temporary directory cannot hold a brick. Set TMPDIR to a directory on ext4 or XFS.',
	],
];

/** What the tests of faults and of the package need in addition. */
const FURTHER_PROBES: typeof PROBES = [
	[
		'stat -f -c %T . | grep -qE "^(ext|xfs)"',
		'mount',
		'the temporary directory is not on ext4 or XFS. Set TMPDIR to a directory that is.',
	],
	['losetup --find', 'mount', 'there are no loop devices. Load the module loop.'],
];

/** Returns the first limitation, or undefined if the machine can run these tests. Takes a fraction of a second. */
export const findLimitation = async (tests: 'smoke' | 'all'): Promise<Limitation | undefined> => {
	const cwd = await mkdtemp(join(tmpdir(), 'hekafs-probe-'));
	try {
		for (const [script, ability, reason] of tests === 'all' ? [...PROBES, ...FURTHER_PROBES] : PROBES)
			if ((await runCommand([], ['sh', '-c', script], {cwd})).exitCode !== 0) return {ability, reason};
		return undefined;
	} finally {
		await rm(cwd, {recursive: true});
	}
};
