/** A cluster of hosts with real glusterds and hekafsds, and what tests want to know of it. */
import {existsSync} from 'node:fs';
import {mkdtemp, rename} from 'node:fs/promises';
import {join} from 'node:path';
import {queryControl} from '../../src/http/control-client.ts';
import {parseReport} from '../../src/membership/report.ts';
import {stopHekafsd} from './host-daemons.ts';
import {type HostProcess} from './host-process.ts';
import {type Host} from './lab-host.ts';
import {Lab, type LabOptions} from './lab.ts';
import {runOrThrow} from './run-command.ts';
import {PATIENCE_MS, waitFor} from './wait-for.ts';

export const ROOT = '/etc/hekafs';
export const SENTINELS = `${ROOT}/.hekafs`;

/** What `hfs_config status --json` says, as far as tests look at it. */
export interface Status {
	readonly node: {readonly uuid: string};
	readonly health: 'healthy' | 'degraded' | 'refusing';
	readonly serving: boolean;
	/** Of the other nodes. */
	readonly members: readonly unknown[];
	readonly set: {
		readonly epoch: number;
		readonly servers: ReadonlyArray<{readonly uuid: string; readonly address: string}>;
	} | null;
	readonly copy: {
		readonly serving: boolean;
		readonly checkedAt: string | null;
		readonly updatedAt: string | null;
		readonly files: number;
	} | null;
	readonly heals: {readonly pending: number; readonly splitBrain: number} | null;
	readonly gate: {readonly state: string; readonly generation: number};
	readonly reasons: ReadonlyArray<{readonly code: string; readonly text: string; readonly remedy: string}>;
}

/** Asks as `hfs_config status` does, but from this process: tests ask often, and that program takes 0.2 s of a processor to start. */
export const statusOf = async ({namespaces}: Host): Promise<Status> => {
	const socketPath = `/proc/${namespaces.initPid}/root/run/hekafs/control.sock`;
	const read = parseReport(Buffer.from(await queryControl('/v1/status', {socketPath})));
	if (read.kind !== 'report') throw new Error(`the status report is not valid: ${read.problem}`);
	return read.report;
};

/** Waits until a sentinel exists (or not), as a health check would see it. */
export const untilSentinel = async (
	host: Host,
	name: string,
	exists: boolean,
	deadlineMs = PATIENCE_MS,
): Promise<void> => {
	// One shell that looks, not one for each look: those would keep a busy machine busy.
	const look = `${exists ? 'until' : 'while'} [ -e "$1" ]; do sleep 0.1; done`;
	const {exitCode} = await host.exec(['sh', '-c', look, 'sh', `${SENTINELS}/${name}`], {
		timeoutMs: deadlineMs,
	});
	if (exitCode === 0) return;
	const {stdout} = await host.exec(['cat', `${SENTINELS}/reason`]);
	throw new Error(
		`not within ${deadlineMs} ms: ${name} ${exists ? 'exists' : 'is gone'} on ${host.name}; reason: ${stdout}`,
	);
};

/** Runs hfs_config, which must succeed. @returns its output */
export const config = async (host: Host, ...args: readonly string[]): Promise<string> => {
	const result = await host.hfs(args);
	if (result.exitCode !== 0)
		throw new Error(
			`${host.name}: hfs_config ${args.join(' ')}: exit ${result.exitCode ?? 'none'}\n${result.stdout}${result.stderr}`,
		);
	return result.stdout;
};

/** Joins hosts to the cluster of `member` with one token, as an admin would. Each must be a peer of its glusterd. */
export const joinAll = async (member: Host, hosts: readonly Host[]): Promise<void> => {
	if (hosts.length === 0) return;
	const token = (await config(member, 'token')).trim();
	for (const host of hosts) await config(host, 'join', token);
};

/**
 * Has the writers (writer.ts) of these hosts work without rest during the action, so that it meets operations under way. Afterwards they
 * rest: at full speed they keep two processors busy, and all that the test waits for takes twice as long.
 */
export const hurrying = async (hosts: readonly Host[], action: () => Promise<unknown>): Promise<void> => {
	await Promise.all(hosts.map(async host => host.run(['rm', '-f', '/run/rest-writing'])));
	await action();
	await Promise.all(hosts.map(async host => host.writeFile('/run/rest-writing', '')));
};

/** Names, types, modes, owners, links and content of everything on a host's brick, as one text. */
export const brickContent = async (host: Host): Promise<string> =>
	host.shell(
		`cd /var/lib/hekafs/bricks/*/.hekafs/.. && find . \\( -name .glusterfs -o -name '.glusterfs-anonymous-inode-*' \\) -prune -o ` +
			`\\( -printf '%y %m %U %G %p %l\\n' \\) | sort && find . \\( -name .glusterfs -o -name '.glusterfs-anonymous-inode-*' \\) -prune -o -type f -exec md5sum {} + | sort -k2`,
	);

const LINES_SHOWN = 20;
/** The first lines that only one of two texts has. */
const difference = (one: string, other: string): string => {
	const without = (lines: string, others: string, mark: string): string[] => {
		const known = new Set(others.split('\n'));
		return lines.split('\n').flatMap(line => (known.has(line) ? [] : `${mark} ${line}`));
	};
	return [...without(one, other, '-'), ...without(other, one, '+')].slice(0, LINES_SHOWN).join('\n');
};

export interface ClusterOptions {
	/** Environment of each hekafsd. */
	readonly env?: Readonly<Record<string, string>>;
	/** As in `LabOptions`; default true. */
	readonly glusterd?: LabOptions['glusterd'];
	/** Called before each start of a host's hekafsd. */
	readonly beforeStart?: (host: Host) => Promise<void>;
}

/** A hundred starts at once keep two processors busy for longer than a start may take. */
const STARTS_AT_ONCE = 10;

/** Where run-tests has the disks of three servers kept for all test files: to start from copies takes half the time of a founding. */
const FOUNDED = process.env['HEKAFS_TEST_FOUNDED'];

/** Copies what glusterd and hekafsd remember of a host, with attributes and hard links. */
const copyState = async (from: string, to: string): Promise<void> => {
	await runOrThrow([], ['sh', '-c', 'mkdir -p "$2/var" && cp -a "$1/var/lib" "$2/var"', 'sh', from, to]);
};

export class Cluster implements AsyncDisposable {
	readonly lab: Lab;
	readonly #o: ClusterOptions;
	/** All that were started, by host; the last one is the one that runs. */
	readonly #daemons = new Map<string, HostProcess[]>();

	private constructor(lab: Lab, options: ClusterOptions) {
		this.lab = lab;
		this.#o = options;
	}

	/** Hosts h1 … hN with glusterd in one pool and a hekafsd each; nothing is served yet. */
	static async up(count: number, options: ClusterOptions = {}): Promise<Cluster> {
		return Cluster.#on(await Lab.up(count, {glusterd: options.glusterd ?? true}), options);
	}

	/** Starts a hekafsd on each host. */
	static async #on(lab: Lab, options: ClusterOptions): Promise<Cluster> {
		const cluster = new Cluster(lab, options);
		try {
			const {hosts} = lab;
			for (let first = 0; first < hosts.length; first += STARTS_AT_ONCE)
				await Promise.all(hosts.slice(first, first + STARTS_AT_ONCE).map(async host => cluster.start(host)));
		} catch (error) {
			await cluster[Symbol.asyncDispose]();
			throw error;
		}
		return cluster;
	}

	/** A healthy, initialised filesystem on `servers` of the hosts. */
	static async serving(count: number, servers = count, options: ClusterOptions = {}): Promise<Cluster> {
		// `beforeStart` may give the hosts other disks.
		if (
			FOUNDED === undefined ||
			count !== 3 ||
			servers !== 3 ||
			(options.beforeStart ?? options.glusterd) !== undefined
		)
			return Cluster.#found(count, servers, options);
		if (!existsSync(FOUNDED)) await Cluster.#keepFounded(FOUNDED);
		const prepare = async (host: Host): Promise<void> => copyState(join(FOUNDED, host.name), host.directory);
		const cluster = await Cluster.#on(await Lab.up(count, {glusterd: true, prepare}), options);
		return cluster.#whenHealthy();
	}

	static async #found(count: number, servers: number, options: ClusterOptions): Promise<Cluster> {
		const cluster = await Cluster.up(count, options);
		return cluster.#whenHealthy(async () => {
			await cluster.bootstrap();
			for (const host of cluster.lab.hosts.slice(1, servers)) await config(host, 'serve');
			await config(cluster.host(1), 'init');
		});
	}

	/** Founds three servers, stops them, and keeps what they remember in that directory. */
	static async #keepFounded(directory: string): Promise<void> {
		await using cluster = await Cluster.#found(3, 3, {});
		const {hosts} = cluster.lab;
		await Promise.all(hosts.map(async host => stopHekafsd(cluster.daemon(host))));
		const fresh = await mkdtemp(`${directory}-`);
		for (const host of hosts) await copyState(host.directory, join(fresh, host.name));
		await rename(fresh, directory).catch((error: unknown) => {
			// Another test file may have been faster.
			if (!existsSync(directory)) throw error;
		});
	}

	/** Ends the cluster when it does not get healthy. @param first is done before */
	async #whenHealthy(first?: () => Promise<void>): Promise<this> {
		try {
			await first?.();
			for (const host of this.lab.hosts) await untilSentinel(host, 'healthy', true);
		} catch (error) {
			await this[Symbol.asyncDispose]();
			throw error;
		}
		return this;
	}

	/** Makes h1 the first config server, and joins all other hosts as clients. */
	async bootstrap(): Promise<void> {
		// On a busy machine, a peer that has just started may miss the deadline for its answer, and plain `serve` would refuse.
		await config(this.host(1), 'serve', '--found');
		await joinAll(this.host(1), this.lab.hosts.slice(1));
	}

	host(number: number): Host {
		return this.lab.host(number);
	}

	async start(host: Host): Promise<void> {
		await this.#o.beforeStart?.(host);
		const daemon = await host.startHekafsd({env: {DEBUG: 'hekafs:*', ...this.#o.env}});
		this.#daemons.set(host.name, [...(this.#daemons.get(host.name) ?? []), daemon]);
	}

	daemon(host: Host): HostProcess {
		const daemon = this.#daemons.get(host.name)?.at(-1);
		if (daemon === undefined) throw new Error(`no hekafsd was started on ${host.name}`);
		return daemon;
	}

	/** What all hekafsds of a host have said. */
	outputOf(host: Host): string {
		return (this.#daemons.get(host.name) ?? []).map(daemon => daemon.output()).join('');
	}

	/** All bricks hold the same, and nothing waits for a heal. */
	async untilIdentical(hosts: readonly Host[], deadlineMs = PATIENCE_MS): Promise<void> {
		await waitFor(
			async () => {
				const contents = await Promise.all(hosts.map(brickContent));
				for (const [i, content] of contents.entries())
					if (content !== contents[0])
						throw new Error(`${hosts[0]!.name} and ${hosts[i]!.name}:\n${difference(contents[0]!, content)}`);
				return true;
			},
			{deadlineMs, intervalMs: 500, what: 'the bricks are identical'},
		);
	}

	/** All nodes are healthy, and all of them have a brick with the same in it. */
	async untilWhole(): Promise<void> {
		for (const host of this.lab.hosts) await untilSentinel(host, 'healthy', true);
		await this.untilIdentical(this.lab.hosts);
	}

	async [Symbol.asyncDispose](): Promise<void> {
		await this.lab[Symbol.asyncDispose]();
	}
}
