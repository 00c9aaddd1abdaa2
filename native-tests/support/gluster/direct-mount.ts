/** Mounts GlusterFS by hand, which reaches the bricks while bypassing every check in the host's hekafsd. */
import {runHfsConfig} from '../cluster/cluster.ts';
import {type Host} from '../lab/lab-host.ts';
import {waitFor} from '../wait-for.ts';

export interface DirectMount {
	readonly directory: string;
	/** Whether a file can be created through the mount now. */
	canWrite(): Promise<boolean>;
}

/**
 * Mounts the bricks that `server` uses on another host. The mount trusts the servers' certificates, so only a brick can refuse it.
 * @param name Distinguishes the mounts of one host.
 * @param key The PEM text that the mount presents; undefined for a mount without TLS.
 */
export const mountDirectly = async (
	host: Host,
	server: Host,
	name: string,
	key: string | undefined,
): Promise<DirectMount> => {
	const [directory, files] = [`/mnt/${name}`, `/run/${name}`];
	await host.writeFile(`${files}.key`, key ?? '');
	await host.writeFile(`${files}.ca`, await server.readFile('/run/hekafs/certificates/members.pem'));
	const volfile = (await runHfsConfig(server, 'volfile'))
		.replace('remote-host 127.0.0.1', `remote-host ${server.name}`)
		.replaceAll(/(ssl-own-cert|ssl-private-key) .*/g, `$1 ${files}.key`)
		.replaceAll(/ssl-ca-list .*/g, `ssl-ca-list ${files}.ca`);
	await host.writeFile(
		`${files}.vol`,
		key === undefined ? volfile.replaceAll(/^.*\.ssl-.*\n/gm, '') : volfile,
	);
	await host.shell('mkdir -p "$1" && glusterfs -f "$2.vol" -l "$2.log" "$1"', [directory, files]);
	await waitFor(async () => (await host.readFile('/proc/self/mounts')).includes(` ${directory} `), {
		what: `${directory} is mounted`,
	});
	return {
		directory,
		canWrite: async () =>
			(await host.exec(['sh', '-c', 'echo x >"$1"', 'sh', `${directory}/by-${name}`])).exitCode === 0,
	};
};

/** Reads a host's key file, in PEM format. */
export const readNodeKey = async (host: Host): Promise<string> => host.readFile('/var/lib/hekafs/node.pem');

/**
 * Sends a peer status request from `host` to the hekafsd of `server`, authenticated with the PEM text `key`. Returns
 * the HTTP status code.
 */
export const fetchPeerStatusCode = async (host: Host, server: Host, key: string): Promise<string> => {
	await host.writeFile('/run/client.pem', key);
	const url = `https://${server.name}:8080/v1/peer/status`;
	return host.run([
		'curl',
		'--noproxy',
		'*',
		'-sk',
		'--cert',
		'/run/client.pem',
		'-d',
		'{}',
		'-o',
		'/dev/null',
		'-w',
		'%{http_code}',
		url,
	]);
};
