/** Saves diagnostics of a failed run before its hosts are destroyed. */
import {cp, mkdir, writeFile} from 'node:fs/promises';
import {join} from 'node:path';
import {type Cluster} from '../support/cluster.ts';
import {type Host} from '../support/lab-host.ts';

const OPTIONS = {timeoutMs: 60_000} as const;
const BRICKS =
	'cd /var/lib/hekafs/bricks && getfattr -Rhd -m . -e hex . ; find . -printf "%T+ %y %s %i %p\\n"';

const keepOf = async (cluster: Cluster, host: Host, directory: string): Promise<void> => {
	await mkdir(directory, {recursive: true});
	for (const kept of ['var/log/hekafs', 'srv/ledger'])
		await cp(join(host.directory, kept), join(directory, kept), {recursive: true});
	const texts = {
		'hekafsd.log': cluster.outputOf(host),
		'status.json': (await host.hfs(['status', '--json'], OPTIONS)).stdout,
		'log.json': (await host.hfs(['log', '--json', '-n', '1000000'], OPTIONS)).stdout,
		'bricks.txt': (await host.exec(['sh', '-c', BRICKS], OPTIONS)).stdout,
	};
	for (const [name, text] of Object.entries(texts)) await writeFile(join(directory, name), text);
};

/** Writes logs, journals, ledgers and brick xattrs to one subdirectory per host. */
export const keepEvidence = async (cluster: Cluster, directory: string): Promise<void> => {
	for (const host of cluster.lab.hosts) await keepOf(cluster, host, join(directory, host.name));
};
