/**
 * `main.js SOCKET PROGRAM COMMAND`: the supervisor of `hekafs-up --demo`. It starts a lab of three config servers and a
 * follower in TMPDIR from the copy of the build in PROGRAM, and listens on SOCKET once they are healthy. Remedies begin with COMMAND.
 * It never cleans up, because scripts/demo.sh kills its PID namespace.
 */
import {createServer} from 'node:http';
import pLimit from 'p-limit';
import {describeError, EXIT} from '../../src/system/errors.ts';
import {findLimitation} from '../runner/machine.ts';
import {joinAll, runHfsConfig, waitForSentinel} from '../support/cluster/cluster.ts';
import {type Host} from '../support/lab/lab-host.ts';
import {Lab} from '../support/lab/lab.ts';
import {deployNames, showReleases} from './name-server.ts';
import {bootFollower, bootNodes, grantFollower, installNode, listShellPrefix} from './node.ts';
import {publishStatusPages} from './status-pages.ts';

const [socketPath, program, command] = process.argv.slice(2) as [string, string, string];

const SERVERS = 3;

const startCluster = async (): Promise<{hosts: readonly Host[]; releases: string}> => {
	const limitation = await findLimitation('smoke');
	if (limitation !== undefined) throw new Error(limitation.reason);
	const lab = await Lab.up(SERVERS + 1, {prepare: async host => installNode(host, program)});
	// The nodes cannot see this directory if it is a separate mount.
	delete process.env['TMPDIR'];
	const hosts = lab.hosts.slice(0, SERVERS);
	await bootNodes(hosts);
	await runHfsConfig(lab.host(1), 'serve', '--bootstrap');
	await joinAll(lab.host(1), hosts.slice(1));
	for (const host of hosts.slice(1)) await runHfsConfig(host, 'serve');
	await runHfsConfig(lab.host(1), 'init');
	for (const host of hosts) await waitForSentinel(host, 'healthy', true);
	await deployNames(lab.host(1), 1);
	await grantFollower(lab.host(1), lab.host(SERVERS + 1));
	await bootFollower(lab.host(SERVERS + 1));
	return {hosts: lab.hosts, releases: await showReleases(lab.host(1), lab.host(SERVERS + 1))};
};

const {hosts, releases} = await startCluster().catch((error: unknown) => {
	console.error(describeError(error));
	process.exit(EXIT.failure);
});
const pages = await publishStatusPages(hosts.slice(0, SERVERS));
const partitioned = new Set<Host>();

const describeState = (host: Host): string => {
	if (!host.isOn()) return 'off';
	return partitioned.has(host) ? 'partitioned' : 'on';
};

const formatStatus = (): string =>
	[
		'NODE  STATE        STATUS PAGE',
		...hosts.map(
			host =>
				`${host.name}    ${describeState(host).padEnd(13)}${pages.get(host.name) ?? 'none: a follower of dns/ and web/'}`,
		),
	].join('\n');

/** Performs an action, which is idempotent, and returns the text to print. */
const performAction = async (action?: string, name?: string): Promise<string> => {
	// `poweroff -f` in a node's shell ends its namespaces.
	for (const host of hosts) if (host.isOn() && !host.namespaces.alive()) await host.powerOff();
	if (action === 'status') return formatStatus();
	if (action === 'releases') return releases;
	const host = hosts.find(each => each.name === name)!;
	if (action === 'power-off') {
		if (host.isOn()) await host.powerOff();
		return `${host.name} is off`;
	}
	if (!host.isOn()) {
		if (action !== 'power-on')
			throw new Error(`${host.name} is off\n  Start it: ${command} --power-on ${host.name}`);
		partitioned.delete(host);
		await host.powerOn();
		await (host.index > SERVERS ? bootFollower(host) : bootNodes([host]));
	}
	if (action === 'shell') return listShellPrefix(host).join('\n');
	if (action === 'reconnect') {
		await host.healNet();
		partitioned.delete(host);
		return `${host.name} is connected`;
	}
	if (action === 'partition') {
		await host.partition();
		partitioned.add(host);
	}
	return `${host.name} is ${describeState(host)}`;
};

const serialize = pLimit(1);
createServer((request, response) => {
	const [, action, name] = request.url!.split('/');
	serialize(performAction, action, name).then(
		text => response.end(text),
		(error: unknown) => response.writeHead(500).end(describeError(error)),
	);
}).listen(socketPath);
