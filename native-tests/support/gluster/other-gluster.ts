/** Switches single lab hosts to the other Debian release's GlusterFS, which `scripts/other-gluster.sh` downloads. */
import {type Host} from '../lab/lab-host.ts';
import {otherGlusterPath} from '../programs.ts';
import {waitFor} from '../wait-for.ts';

/** Returns the first line of `glusterfs --version` on a host. */
export const readGlusterVersion = async (host: Host): Promise<string> =>
	(await host.run(['glusterfs', '--version'])).split('\n', 1)[0]!;

/**
 * Simulates installing the other version's package: replaces the files and restarts glusterd. Other processes keep
 * running.
 */
export const switchGlusterVersion = async (host: Host): Promise<void> => {
	// The overlay hides the lab's substitute for gsyncd (lab-host.ts), without which glusterd takes seconds to start.
	await host.shell(
		`set -e; cp /usr/lib/*/glusterfs/gsyncd /run/gsyncd
		mount -t overlay -o "lowerdir=$1:/usr" overlay /usr
		mount --bind /run/gsyncd /usr/lib/*/glusterfs/gsyncd`,
		[otherGlusterPath],
	);
	for (const {pid} of host.processes('glusterd -p')) host.signal(pid, 'SIGTERM');
	await waitFor(() => host.processes('glusterd -p').length === 0, {
		what: `glusterd of ${host.name} exits`,
	});
	await host.startGlusterd();
};
