/** Builds the shell commands of remedies. Each command can be pasted into a root shell. */
import {type Firewall} from '../../membership/reach.ts';
import {shellQuote} from './finding.ts';
import {type LocalNodeObservation} from './observations.ts';

/** Builds an `hfs_config` command line, with `--run` if this node's hekafsd needs it. */
export const hfsConfigCommand = ({run, runIsDefault}: LocalNodeObservation, command: string): string =>
	runIsDefault ? `hfs_config ${command}` : `hfs_config --run ${shellQuote(run)} ${command}`;

/** Builds a command that issues a token and prints the `hfs_config join` command for the other node. */
export const printJoinCommand = (self: LocalNodeObservation): string =>
	`token=$(${hfsConfigCommand(self, 'token')}) && echo "hfs_config join $token"`;

/**
 * Builds the command that starts hekafsd on this node.
 * @returns Null for an instance with a custom run directory, whose other flags are unknown.
 */
export const startHekafsdCommand = ({units, runIsDefault}: LocalNodeObservation): string | null => {
	if (!runIsDefault) return null;
	return units.includes('hekafsd') ? 'systemctl restart hekafsd' : 'hekafsd --daemonize';
};

/** Builds the command that starts glusterd on this node. */
export const startGlusterdCommand = ({units}: LocalNodeObservation): string =>
	units.includes('glusterd') ? 'systemctl restart glusterd' : 'glusterd';

/**
 * Builds the command that installs a GlusterFS version. apt refuses a downgrade, which would leave the newer libraries
 * in place and break every GlusterFS binary.
 * @param version A version such as `11.1`, or a shell variable.
 */
export const installGlusterfsCommand = (version: string): string =>
	`apt-get install -y ${['server', 'client', 'common'].map(part => `"glusterfs-${part}=${version}-*"`).join(' ')}`;

/** Starts a daemon on another node, which may or may not have a systemd unit for it. */
const remoteStartCommand = (unit: string, fallback: string): string =>
	`if systemctl cat ${unit} >/dev/null 2>&1; then systemctl start ${unit}; else ${fallback}; fi`;
export const REMOTE_START_HEKAFSD = remoteStartCommand('hekafsd', 'hekafsd --daemonize');
export const REMOTE_START_GLUSTERD = remoteStartCommand('glusterd', 'glusterd');

/** Builds a shell expression for the mount point of the filesystem that contains a path. */
const mountPointExpression = (path: string): string =>
	`"$(df --output=target -- ${shellQuote(path)} | tail -n 1)"`;
/**
 * Builds a command that lists the largest files on the whole filesystem, since unrelated files may be using the space.
 */
export const diskUsageCommand = (path: string): string =>
	`du -xah ${mountPointExpression(path)} | sort -rh | head -n 20`;
/** Like `diskUsageCommand`, for the directories with the most files. */
export const inodeUsageCommand = (path: string): string =>
	`du -x --inodes ${mountPointExpression(path)} | sort -rn | head -n 20`;

/**
 * Builds the command that opens a TCP port in a firewall.
 * @returns Undefined if no command is known for this firewall.
 */
export const openPortCommand = (
	{kind, chains, hasIpv6Rules = false}: Firewall,
	port: number,
): string | undefined => {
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
			return chains.length === 0
				? undefined
				: chains.map(chain => `nft insert rule ${chain} tcp dport ${port} accept`).join(' && ');
		case 'none':
			return undefined;
	}
};
