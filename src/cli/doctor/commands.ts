/** Builds the shell commands of remedies. Each command can be pasted into a root shell. */
import {type Firewall} from '../../membership/reach.ts';
import {quoteWord} from '../../system/util/quote-word.ts';
import {type LocalNodeObservation} from './observations.ts';

/** Builds an `hfs_config` command line, with `--run` if this node's hekafsd needs it. */
export const hfsConfigCommand = ({run, runIsDefault}: LocalNodeObservation, command: string): string =>
	runIsDefault ? `hfs_config ${command}` : `hfs_config --run ${quoteWord(run)} ${command}`;

const START_WITHOUT_SYSTEMD = {hekafsd: 'hekafsd --daemonize', glusterd: 'glusterd'};
type DaemonName = keyof typeof START_WITHOUT_SYSTEMD;

/**
 * Builds the command that starts a daemon on this node.
 * @param pid Its process, which is killed first.
 */
export const startCommand = ({units}: LocalNodeObservation, name: DaemonName, pid?: number): string => {
	const start = units.includes(name) ? `systemctl restart ${name}` : START_WITHOUT_SYSTEMD[name];
	return pid === undefined ? start : `kill -KILL ${pid}; ${start}`;
};

/** Starts a daemon on another node, which may or may not have a systemd unit for it. */
export const remoteStartCommand = (name: DaemonName): string =>
	`if systemctl cat ${name} >/dev/null 2>&1; then systemctl start ${name}; else ${START_WITHOUT_SYSTEMD[name]}; fi`;

/**
 * The versions of Debian 13 and Ubuntu 24.04 (11.1), and of Debian 12 (10.3). The full suite runs on one, a sample on
 * the other.
 */
export const TESTED_GLUSTERFS: readonly string[] = ['11.1', '10.3'];

/**
 * Installs the newest tested GlusterFS version that is available. apt refuses a downgrade, which would leave the newer
 * libraries in place and break every GlusterFS binary.
 */
export const INSTALL_GLUSTERFS = `for v in ${TESTED_GLUSTERFS.join(' ')}; do apt-get install -y "glusterfs-server=$v-*" "glusterfs-client=$v-*" "glusterfs-common=$v-*" && break; done`;

/**
 * Builds the command that opens a TCP port in a firewall.
 * @returns Null if no command is known for this firewall.
 */
export const openPortCommand = (
	{kind, chains, hasIpv6Rules = false}: Firewall,
	port: number,
): string | null => {
	switch (kind) {
		case 'firewalld':
			return `firewall-cmd --add-port=${port}/tcp && firewall-cmd --permanent --add-port=${port}/tcp`;
		case 'ufw':
			return `ufw allow ${port}/tcp`;
		case 'iptables':
			return ['iptables', ...(hasIpv6Rules ? ['ip6tables'] : [])]
				.map(program => `${program} -I INPUT -p tcp --dport ${port} -j ACCEPT`)
				.join(' && ');
		case 'nftables':
			return chains.map(chain => `nft insert rule ${chain} tcp dport ${port} accept`).join(' && ') || null;
		case 'none':
			return null;
	}
};
