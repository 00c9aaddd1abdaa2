/** The service on the demo's follower: dnsmasq, which watches the directory `dns`. */
import {renderRows} from '../../src/system/util/text-table.ts';
import {ADMIN_ENV} from '../support/cluster/admin.ts';
import {type Host} from '../support/lab/lab-host.ts';
import {waitFor} from '../support/wait-for.ts';

const DIRECTORY = '/srv/config/dns';
const NAMES = ['shop.demo', 'mail.demo'];

const listAddresses = (release: number): string[] => NAMES.map((_, i) => `192.0.2.${10 * (i + 1) + release}`);

/** Deploys a release with one file for each name. */
export const deployNames = async (member: Host, release: number): Promise<void> => {
	const script = `set -e; source=$(mktemp -d -p /run); chmod 755 "$source"
		for line; do name=\${line#* }; echo "$line" >"$source/\${name%.demo}"; done
		hfs_config apply "$source" dns --delete --yes; rm -r "$source"`;
	const lines = listAddresses(release).map((address, i) => `${address} ${NAMES[i]!}`);
	await member.shell(script, lines, {env: ADMIN_ENV});
};

/** Starts dnsmasq once the follower has its files, and makes it the host's only name server. */
export const startNameServer = async (follower: Host): Promise<void> => {
	await waitFor(async () => follower.run(['grep', '"contactAt": "', '/srv/config/.hekafs/status.json']), {
		what: 'the follower has had contact',
	});
	await follower.shell(`set -e; rm -f /etc/resolv.conf; echo nameserver 127.0.0.1 >/etc/resolv.conf
		sed -i 's/^hosts:.*/hosts: files dns/' /etc/nsswitch.conf
		dnsmasq --conf-file=/dev/null --no-resolv --no-hosts --local=/demo/ --bind-interfaces --listen-address=127.0.0.1 \\
			--hostsdir=${DIRECTORY} --log-facility=/srv/dnsmasq.log`);
};

/**
 * Deploys two further releases.
 * @returns A table of what the follower's resolver has answered for each release.
 * @throws Error if the service does not take one.
 */
export const showReleases = async (member: Host, follower: Host): Promise<string> => {
	const rows = [['RELEASE', ...NAMES]];
	for (const release of [1, 2, 3]) {
		if (release > 1) await deployNames(member, release);
		const resolve = async (): Promise<string[] | false> => {
			const addresses = (await follower.run(['getent', 'hosts', ...NAMES])).match(/^\S+/gm) ?? [];
			return addresses.join() === listAddresses(release).join() && addresses;
		};
		rows.push([String(release), ...(await waitFor(resolve, {what: `dnsmasq has release ${release}`}))]);
	}
	const title = `dnsmasq on the follower ${follower.name} has taken two releases of dns/ from ${member.name}, without a restart:`;
	return [title, ...renderRows(rows)].join('\n');
};
