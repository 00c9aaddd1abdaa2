/** Mounts a cluster's volume with the output of `hfs_config volfile`, as an admin does to bypass the overlay. */
import {type ExecutionContext} from 'ava';
import {type Host} from '../lab/lab-host.ts';
import {waitFor} from '../wait-for.ts';
import {runHfsConfig} from './cluster.ts';

export const MANUAL_MOUNT = '/mnt/m';

/** Mounts the volume at `MANUAL_MOUNT` until the test ends. */
export const mountManually = async (t: ExecutionContext, host: Host): Promise<void> => {
	await host.writeFile('/run/by-hand.vol', await runHfsConfig(host, 'volfile'));
	await host.shell('mkdir -p "$1" && glusterfs -f /run/by-hand.vol -l /run/by-hand.log "$1"', [MANUAL_MOUNT]);
	t.teardown(async () => {
		await host.run(['umount', '-l', MANUAL_MOUNT]);
	});
	await waitFor(async () => (await host.exec(['cat', `${MANUAL_MOUNT}/.hekafs/set`])).exitCode === 0, {
		what: 'the manual mount works',
	});
};
