/** Saves diagnostics of a failed run before its hosts are destroyed. */
import {cp, mkdir, writeFile} from 'node:fs/promises';
import {join} from 'node:path';
import {type Cluster} from '../support/cluster/cluster.ts';
import {type Host} from '../support/lab/lab-host.ts';
import {type CheckedFollower} from './follower.ts';
import {FILES} from './workload.ts';

const OPTIONS = {timeoutMs: 60_000} as const;
const DUMP_BRICKS_SCRIPT =
	'cd /var/lib/hekafs/bricks && getfattr -Rhd -m . -e hex . ; find . -printf "%T+ %y %s %i %p\\n"';

const saveHostEvidence = async (cluster: Cluster, host: Host, directory: string): Promise<void> => {
	await mkdir(directory, {recursive: true});
	for (const source of ['var/log/hekafs', FILES.writerLedger, FILES.readerLedger, FILES.committerLedger])
		await cp(join(host.directory, source), join(directory, source), {recursive: true});
	const texts = {
		'hekafsd.log': cluster.readDaemonOutput(host),
		'status.json': (await host.hfs(['status', '--json'], OPTIONS)).stdout,
		'log.json': (await host.hfs(['log', '--json', '-n', '1000000'], OPTIONS)).stdout,
		'bricks.txt': (await host.exec(['sh', '-c', DUMP_BRICKS_SCRIPT], OPTIONS)).stdout,
	};
	for (const [name, text] of Object.entries(texts)) await writeFile(join(directory, name), text);
};

/** Writes logs, journals, ledgers and brick xattrs to one subdirectory per host, and each follower's log. */
export const saveEvidence = async (
	cluster: Cluster,
	followers: readonly CheckedFollower[],
	directory: string,
): Promise<void> => {
	for (const host of cluster.lab.hosts) await saveHostEvidence(cluster, host, join(directory, host.name));
	for (const {name, output} of followers) await writeFile(join(directory, `${name}.log`), output);
};
