/** Turns a lab host into a node of the demo. */
import {cp} from 'node:fs/promises';
import {join} from 'node:path';
import {ADMIN_ENV, createAdmin} from '../support/cluster/admin.ts';
import {type Host} from '../support/lab/lab-host.ts';
import {probePeers} from '../support/lab/lab.ts';
import {repositoryPath} from '../support/programs.ts';
import {startNameServer} from './name-server.ts';

/** The node's own copy of the build, which a rebuild of the clone does not change. */
const PROGRAM = '/srv/program';

/** GlusterFS' default settings. The machine's file may name the address or working directory of its own glusterd. */
const GLUSTERD_VOLFILE = `volume management
    type mgmt/glusterd
    option working-directory /var/lib/glusterd
    option transport-type socket
    option transport.socket.keepalive-time 10
    option transport.socket.keepalive-interval 2
    option transport.socket.read-fail-log off
    option transport.socket.listen-port 24007
    option ping-timeout 0
    option event-threads 1
end-volume
`;

/**
 * Installs the commands and root's shell profile on the node's disk.
 * @param program Directory on the machine that `copy_program` of scripts/machine.sh has filled.
 */
export const installNode = async (host: Host, program: string): Promise<void> => {
	await cp(program, join(host.directory, PROGRAM), {recursive: true});
	await createAdmin(host, PROGRAM);
	await host.shell(String.raw`{ cat "$1"; echo "PS1='\h# '"; } >"$2/.bashrc"`, [
		join(repositoryPath, 'dist/completion/hfs_config'),
		ADMIN_ENV.HOME,
	]);
};

/**
 * Starts glusterd on nodes that have just been powered on, makes them peers, and starts hekafsd.
 * @throws Error with the output of the daemon that failed.
 */
export const bootNodes = async (hosts: readonly Host[]): Promise<void> => {
	for (const host of hosts) {
		await host.shell('mkdir /etc/hekafs.d && mount -t tmpfs -o mode=755 tmpfs /etc/glusterfs');
		await host.writeFile('/etc/glusterfs/glusterd.vol', GLUSTERD_VOLFILE);
	}
	await Promise.all(hosts.map(async host => host.startGlusterd()));
	await probePeers(hosts);
	await Promise.all(hosts.map(async host => host.run(['hekafsd', '--daemonize'], {env: ADMIN_ENV})));
};

/** Lets a host that is no member read the directories `dns` and `web`. */
export const grantFollower = async (member: Host, follower: Host): Promise<void> => {
	const token = await member.run(
		['hfs_config', 'grant', 'create', follower.name, '--read', 'dns', '--read', 'web'],
		{
			env: ADMIN_ENV,
		},
	);
	await follower.run(['hfs_config', 'grant', 'redeem', '--out', '/srv/grant'], {
		env: ADMIN_ENV,
		input: token,
	});
};

/** Starts the follower and its name server on a host that has just been powered on. Its files are in /srv, which persists. */
export const bootFollower = async (host: Host): Promise<void> => {
	const follow = 'hfs_config follow /srv/config --grant /srv/grant --plugins /etc/hekafs.d';
	await host.shell(`mkdir /etc/hekafs.d && setsid -f ${follow} >>/srv/follower.log 2>&1`, [], {
		env: ADMIN_ENV,
	});
	await startNameServer(host);
};

/** Returns the prefix that runs a command in root's home on the node. Further `NAME=value` words may follow it. */
export const listShellPrefix = (host: Host): string[] => [
	...host.namespaces.enter,
	...['env', '-i', '-C', ADMIN_ENV.HOME, 'LANG=C.UTF-8', 'USER=root'],
	...Object.entries(ADMIN_ENV).map(([name, value]) => `${name}=${value}`),
];
