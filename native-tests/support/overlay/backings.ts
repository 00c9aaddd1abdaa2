/** Runs tests of file operations over a local directory, and on config servers with their real hekafsd. */
import {type ExecutionContext} from 'ava';
import {findPrivateMount, ROOT, Cluster} from '../cluster/cluster.ts';
import {type OverlayShell, createOverlayShell} from './overlay-shell.ts';
import {withOverlay} from './overlay-under-test.ts';
import {nativeTest, LAB} from '../requirements.ts';
import {sharedCluster} from '../cluster/shared-cluster.ts';
import {bySize} from '../size.ts';

/** One empty directory of a cluster. The shell runs on h1, where `$B` is that directory in the private mount. */
export interface ClusterDirectory extends OverlayShell {
	readonly cluster: Cluster;
	/** The path on every node. */
	readonly directory: string;
}

const replicated = sharedCluster(3);
/** A single server has the same translators, including AFR, and needs less CPU time. */
const singleClientCluster = bySize({small: sharedCluster(1), full: replicated});
let directories = 0;

/** Registers a test on a cluster that the tests of a file share, by default with replication. */
export const testOverGluster = (
	title: string,
	body: (t: ExecutionContext, target: ClusterDirectory) => Promise<void>,
	getCluster = replicated,
): void => {
	nativeTest([...LAB, 'gluster'], `GlusterFS: ${title}`, async t => {
		const cluster = await getCluster(t);
		const h1 = cluster.host(1);
		const name = `t${++directories}`;
		const directory = `${ROOT}/${name}`;
		await h1.run(['mkdir', directory]);
		const shell = createOverlayShell(t, {
			prefix: h1.namespaces.enter,
			mnt: directory,
			back: `${await findPrivateMount(h1)}/${name}`,
			readLog: () => cluster.readDaemonOutput(h1).slice(-2000),
		});
		await body(t, {...shell, cluster, directory});
	});
};

/** Registers a test twice: over a fresh local directory, and on a cluster. */
export const testOverEachBacking = (
	title: string,
	body: (t: ExecutionContext, shell: OverlayShell, kind: 'local' | 'GlusterFS') => Promise<void>,
): void => {
	nativeTest(['root', 'fuse'], `local: ${title}`, async t =>
		withOverlay(t, async overlay => body(t, overlay, 'local')),
	);
	testOverGluster(title, async (t, shell) => body(t, shell, 'GlusterFS'), singleClientCluster);
};
