/** Helpers for tests of machines that were cloned, moved or reset: they run the printed advice and compare trees. */
import {type ExecutionContext} from 'ava';
import {type Finding} from '../../../src/cli/doctor/finding.ts';
import {createAdmin} from './admin.ts';
import {type Cluster, fetchStatus, ROOT, SENTINELS, waitForCompleteMirror} from './cluster.ts';
import {runDoctor, selectOwnFindings} from './doctor.ts';
import {readDocumentedCommands} from '../documents/documented.ts';
import {type Host} from '../lab/lab-host.ts';
import {countConnectedPeers} from '../lab/lab.ts';
import {checkCommands} from '../documents/run-documented.ts';
import {waitFor} from '../wait-for.ts';

/** Runs a command line as root, asserts that it succeeds, and returns its standard output. */
export const runAsAdmin = async (t: ExecutionContext, host: Host, command: string): Promise<string> => {
	const {exitCode, stdout, stderr} = await (await createAdmin(host)).bash(command);
	t.is(exitCode, 0, `${host.name}# ${command}\n${stdout}${stderr}`);
	return stdout;
};

/**
 * Runs the commands under a heading, each on the host in its prompt, and checks their output.
 * @param substitute Adapts a command or a line of its output to the lab.
 */
export const followSection = async (
	t: ExecutionContext,
	{lab}: Cluster,
	[path, heading]: readonly [string, string],
	substitute: (text: string) => string = text => text,
): Promise<void> => {
	const shells = new Map(
		await Promise.all(lab.hosts.map(async host => [host.name, await createAdmin(host)] as const)),
	);
	const commands = readDocumentedCommands(path)
		.filter(command => command.heading === heading)
		.map(each => ({...each, command: substitute(each.command), shown: each.shown.map(substitute)}));
	t.true(commands.length > 0, heading);
	await checkCommands(t, commands, host => shells.get(host!)!);
};

/**
 * Waits until the first line of the host's `reason` has the code and matches the pattern.
 * @returns The line, and the first command of its remedy.
 */
export const waitForAdvice = async (
	host: Host,
	code: string,
	pattern = /./,
): Promise<{readonly line: string; readonly command: string}> => {
	let line = '';
	await waitFor(
		async () => {
			const reasons = await host.readFile(`${SENTINELS}/reason`);
			line = reasons.split('\n')[0]!;
			if (!line.startsWith(`${code}\t`) || !pattern.test(line)) throw new Error(reasons);
			return true;
		},
		{what: `${host.name} reports ${code}`},
	);
	return {line, command: /`([^`]+)`/.exec(line.split('\t')[2]!)![1]!};
};

/** Asserts that the doctor reports a code, as a finding or as a reason, and has no other finding of its own. */
export const expectOnlyFinding = async (t: ExecutionContext, host: Host, code: string): Promise<Finding> => {
	const diagnosis = await runDoctor(host);
	const found = diagnosis.findings.find(each => each.code === code);
	const others = selectOwnFindings(diagnosis).filter(each => each !== found);
	t.deepEqual([found?.code, others], [code, []], JSON.stringify(diagnosis.findings, null, 1));
	return found!;
};

/** Writes a file, a private directory and a symbolic link. */
export const writeSampleTree = async (host: Host): Promise<void> => {
	await host.shell('cd "$1" && mkdir -m 700 sample && echo one >sample/file && ln -s file sample/link', [
		ROOT,
	]);
};

/** Lists the name, type, mode, owner, link target and checksum of every file in the host's mount. */
export const listTree = async (host: Host): Promise<string> =>
	host.shell(
		`cd "$1" && find . -name .hekafs -prune -o -printf '%y %m %U %G %p %l\\n' | sort && find . -name .hekafs -prune -o -type f -exec md5sum {} + | sort -k2`,
		[ROOT],
	);

/** Waits until the host's mirror has every name in the mount, including those that other nodes have created. */
export const waitForMirror = async (host: Host): Promise<void> => {
	const listNames = async (root: string): Promise<string> =>
		host.shell('cd "$1" && find . -name .hekafs -prune -o -print | sort', [root]);
	await waitFor(async () => (await listNames('/var/lib/hekafs/copy/tree')) === (await listNames(ROOT)), {
		what: `the mirror of ${host.name} has all files`,
	});
	await waitForCompleteMirror(host);
};

/** Describes what a refill of a brick would change: the epoch, the servers, and the inodes of the hosts' bricks. */
export const describeBricks = async (hosts: readonly Host[]): Promise<unknown> => {
	const {set} = await fetchStatus(hosts[0]!);
	const inodes = await Promise.all(hosts.map(async host => host.shell('ls -di /var/lib/hekafs/bricks/*')));
	return {epoch: set?.epoch, servers: set?.servers.map(({uuid}) => uuid), inodes};
};

/** Replaces the IP address of a host until its next power-off. */
export const changeAddress = async (host: Host, address: string): Promise<void> => {
	await host.shell('ip -4 address flush dev eth0 && ip address add "$1/24" dev eth0', [address]);
};

/** Waits until every host's glusterd is connected to all others. */
export const waitForPool = async (hosts: readonly Host[]): Promise<void> => {
	for (const host of hosts)
		await waitFor(async () => (await countConnectedPeers(host)) === hosts.length - 1, {
			what: `glusterd of ${host.name} is connected to all peers`,
		});
};
