/** Three hosts on which crash cases run in sequence. The server set is restored between cases. */
import {join as joinPath} from 'node:path';
import {type Credentials, readCredentials} from '../../src/membership/keys/key-store.ts';
import {
	Cluster,
	runHfsConfig,
	joinAll,
	ROOT,
	SENTINELS,
	waitForSentinel,
	type Status,
	PAUSE_DIRECTORY,
} from '../support/cluster/cluster.ts';
import {stopHekafsd} from '../support/lab/host-daemons.ts';
import {type Host} from '../support/lab/lab-host.ts';
import {createFillerFiles} from '../support/cluster/seeding.ts';
import {waitFor} from '../support/wait-for.ts';
import {type Case, type ChangeName} from './cases.ts';

/** Number of log lines shown per host when a case fails. */
const LOGGED_LINES = 80;

const hasSameSet = (a: Status, b: Status): boolean =>
	a.set?.epoch === b.set?.epoch &&
	JSON.stringify(a.set?.servers.map(s => s.uuid)) === JSON.stringify(b.set?.servers.map(s => s.uuid));

/** Returns the server set that all nodes report: null if none has a set, undefined if they disagree. */
export const findCommonSet = (statuses: readonly Status[]): Status['set'] | undefined =>
	statuses.every(status => hasSameSet(status, statuses[0]!)) ? statuses[0]!.set : undefined;

/** Reads the status sentinel. Running `hfs_config` for each poll would load the machine. */
const readStatusSentinel = async (host: Host): Promise<Status> =>
	JSON.parse(await host.readFile(`${SENTINELS}/status`)) as Status;

/** The key and the keyring on a host's disk. Its hekafsd must have started once. */
export const readHostCredentials = (host: Host): Credentials =>
	readCredentials(joinPath(host.directory, 'var/lib/hekafs'))!;

/** Prints the AFR xattrs of every file with a pending heal on the host's brick. */
const DUMP_BLAME_SCRIPT = `cd /var/lib/hekafs/bricks || exit 0
for gfid in */.glusterfs/indices/xattrop/*; do
	brick=\${gfid%%/*} gfid=\${gfid##*/}
	rest=\${gfid#??}
	file=$brick/.glusterfs/\${gfid%"$rest"}/\${rest%"\${rest#??}"}/$gfid
	[ ! -h "$file" ] || file=$file/.
	[ ! -e "$file" ] || { find "$file" -maxdepth 0 -printf '%y %s %l '; getfattr -h -d -m 'trusted.afr' -e hex "$file"; }
done 2>&1 | head -n 100`;

export class CrashLab implements AsyncDisposable {
	readonly cluster: Cluster;

	readonly #files: number;

	private constructor(cluster: Cluster, files: number) {
		this.cluster = cluster;
		this.#files = files;
	}

	/** Starts the lab with two servers. `files` is the number of files that each new filesystem gets besides the initial ones. */
	static async up(files = 0): Promise<CrashLab> {
		const lab = new CrashLab(await Cluster.startServing(3, 2), files);
		for (const host of lab.hosts) await host.run(['mkdir', '-p', PAUSE_DIRECTORY]);
		if (files > 0) await createFillerFiles(lab.host(1), files);
		return lab;
	}

	get hosts(): readonly Host[] {
		return this.cluster.lab.hosts;
	}

	host(number: number): Host {
		return this.cluster.host(number);
	}

	/** Brings the cluster into the initial state of a case, without injecting faults. */
	async prepareFor({change, step}: Case): Promise<void> {
		if (change === 'found') {
			await this.#wipeAllHosts();
			return;
		}
		const [h1, h2, h3] = [this.host(1), this.host(2), this.host(3)];
		if ((await readStatusSentinel(h1)).set === null) {
			await this.cluster.bootstrap();
			await this.#fill();
			await waitForSentinel(h2, 'healthy', true);
		}
		if (!(await readStatusSentinel(h2)).serving) await runHfsConfig(h2, 'serve');
		if (change === 'join-cluster') {
			await this.#resetThirdHost();
			// Only a node that has bootstrapped its own filesystem does anything before this point: it archives its brick.
			if (step === 'join:prepared') await runHfsConfig(h3, 'serve', '--bootstrap');
			for (const host of [h1, h2]) await waitForSentinel(host, 'healthy', true);
			return;
		}
		if (!this.#hasJoined(h3)) await joinAll(h1, [h3]);
		await waitForSentinel(h3, 'healthy', true);
		const isServing = (await readStatusSentinel(h3)).serving;
		if (change === 'join' && isServing) await runHfsConfig(h3, 'retire');
		if (change !== 'join' && !isServing) await runHfsConfig(h3, 'serve');
		for (const host of this.hosts) await waitForSentinel(host, 'healthy', true);
	}

	/** Returns the changes that need the least preparation in the current state. */
	async listReadyChanges(): Promise<readonly ChangeName[]> {
		const {set} = await readStatusSentinel(this.host(1));
		if (set === null) return ['found'];
		if (!this.#hasJoined(this.host(3))) return ['join-cluster'];
		return set.servers.length === 2 ? ['join', 'join-cluster'] : ['retire', 'remove', 'rotate-key'];
	}

	/** Returns diagnostics for a failed case: each hekafsd's recent log lines and its brick's blame xattrs. */
	async collectEvidence(): Promise<string> {
		const texts = this.hosts.map(async host => {
			const lines = this.cluster.readDaemonOutput(host).split('\n');
			const decisions = lines.filter(line => line.includes('hekafsd: ')).slice(-LOGGED_LINES);
			const blames = host.isOn() ? (await host.exec(['sh', '-c', DUMP_BLAME_SCRIPT])).stdout : 'off';
			return [`--- ${host.name}`, ...decisions, `--- ${host.name} blames`, blames].join('\n');
		});
		return (await Promise.all(texts)).join('\n');
	}

	async statuses(hosts = this.hosts): Promise<Status[]> {
		return Promise.all(hosts.map(readStatusSentinel));
	}

	async killDaemon(host: Host): Promise<void> {
		const daemon = this.cluster.daemon(host);
		daemon.signal('SIGKILL');
		await daemon.exited;
	}

	async startDaemon(host: Host): Promise<void> {
		await host.run(['rm', '-rf', PAUSE_DIRECTORY]);
		await host.run(['mkdir', '-p', PAUSE_DIRECTORY]);
		await this.cluster.start(host);
	}

	/** Powers a host off and on again, and starts glusterd and hekafsd. */
	async powerCycle(host: Host, whileOff: () => Promise<void>): Promise<void> {
		await host.powerOff();
		await whileOff();
		await host.powerOn();
		await host.startGlusterd();
		await this.startDaemon(host);
	}

	async [Symbol.asyncDispose](): Promise<void> {
		await this.cluster[Symbol.asyncDispose]();
	}

	async #fill(): Promise<void> {
		await runHfsConfig(this.host(1), 'init');
		if (this.#files > 0) await createFillerFiles(this.host(1), this.#files);
	}

	#hasJoined(host: Host): boolean {
		const {keyring} = readHostCredentials(this.host(1));
		return keyring.findOwner(readHostCredentials(host).key.fingerprint) !== undefined;
	}

	/** Makes h3 a freshly installed peer. */
	async #resetThirdHost(): Promise<void> {
		const h3 = this.host(3);
		if (this.#hasJoined(h3)) await runHfsConfig(this.host(1), 'remove', h3.name);
		await stopHekafsd(this.cluster.daemon(h3));
		await h3.shell('rm -rf /var/lib/hekafs/*');
		await this.startDaemon(h3);
	}

	/** Wipes the HekaFS state on all hosts. */
	async #wipeAllHosts(): Promise<void> {
		for (const host of this.hosts) {
			await this.killDaemon(host);
			for (const text of ['--process-name brick', '--process-name glustershd', '--process-name fuse'])
				for (const process of host.processes(text)) host.kill(process.pid);
			await waitFor(() => host.processes('--process-name').length === 0, {
				what: `no GlusterFS process of hekafsd is left on ${host.name}`,
			});
			await host.shell('rm -rf /var/lib/hekafs/*');
		}
		for (const host of this.hosts) await this.startDaemon(host);
	}
}

/** Maps the name of each file in an overlay directory to its single line of content. */
export const readFileLines = async (host: Host, directory: string): Promise<ReadonlyMap<string, string>> => {
	const {stdout} = await host.exec(['sh', '-c', 'cd "$1" && grep -H "" *', 'sh', `${ROOT}/${directory}`]);
	return new Map(
		stdout
			.split('\n')
			.filter(line => line !== '')
			.map(line => [line.slice(0, line.indexOf(':')), line.slice(line.indexOf(':') + 1)]),
	);
};
