/** The commands of the remedies. Each can be pasted into a root shell. */
import {type Firewall} from '../membership/reach.ts';
import {quote} from './finding.ts';
import {type SelfSeen} from './observations.ts';

/** `hfs_config` with the options that it needs to reach this node's hekafsd. */
export const hfs = ({run, runIsDefault}: SelfSeen, command: string): string =>
	runIsDefault ? `hfs_config ${command}` : `hfs_config --run ${quote(run)} ${command}`;

/**
 * Issues a token, and prints the `hfs_config join` command for the other node.
 * @param self Omitted for a command that runs on another node.
 */
export const printJoin = (self?: SelfSeen): string =>
	`token=$(${self === undefined ? 'hfs_config token' : hfs(self, 'token')}) && echo "hfs_config join $token"`;

/** The command that starts hekafsd on this node; null for an instance with directories of its own: it needs all the flags that it had. */
export const startHere = ({units, runIsDefault}: SelfSeen): string | null => {
	if (!runIsDefault) return null;
	return units.includes('hekafsd') ? 'systemctl restart hekafsd' : 'hekafsd --daemonize';
};

export const startGlusterd = ({units}: SelfSeen): string =>
	units.includes('glusterd') ? 'systemctl restart glusterd' : 'glusterd';

/**
 * The command that installs a version of GlusterFS from a package source; the version may be a variable of the shell. apt refuses it where a
 * newer one is installed: the libraries would stay, and nothing of GlusterFS could start.
 */
export const installGlusterfs = (version: string): string =>
	`apt-get install -y ${['server', 'client', 'common'].map(part => `"glusterfs-${part}=${version}-*"`).join(' ')}`;

/** The command for another node, where it is not known how the program was installed. */
const startThere = (unit: string, otherwise: string): string =>
	`if systemctl cat ${unit} >/dev/null 2>&1; then systemctl start ${unit}; else ${otherwise}; fi`;
export const START_HEKAFSD_THERE = startThere('hekafsd', 'hekafsd --daemonize');
export const START_GLUSTERD_THERE = startThere('glusterd', 'glusterd');

/**
 * Makes a node forget its filesystem; it then asks its peers for one. Works with and without a unit for hekafsd: the new process starts
 * when the old one has ended.
 */
export const FORGET_FILESYSTEM = [
	'pid=$(cat /run/hekafs/hekafsd.pid); systemctl stop hekafsd 2>/dev/null; kill "$pid" 2>/dev/null; tail --pid="$pid" -f /dev/null',
	`mv /var/lib/hekafs/state.json /var/lib/hekafs/state.json.old && ${START_HEKAFSD_THERE}`,
].join('\n');

/** The root of the filesystem that contains a path: other files on it may take the space. */
export const wholeDisk = (path: string): string => `"$(df --output=target -- ${quote(path)} | tail -n 1)"`;
export const showSpace = (path: string): string => `du -xah ${wholeDisk(path)} | sort -rh | head -n 20`;

/** The command that opens a port in a firewall; undefined when none is known. */
export const openPort = ({kind, chains}: Firewall, port: number): string | undefined => {
	switch (kind) {
		case 'firewalld':
			return `firewall-cmd --add-port=${port}/tcp && firewall-cmd --permanent --add-port=${port}/tcp`;
		case 'ufw':
			return `ufw allow ${port}/tcp`;
		case 'iptables':
			return `iptables -I INPUT -p tcp --dport ${port} -j ACCEPT`;
		case 'nftables':
			return chains.length === 0
				? undefined
				: chains.map(chain => `nft insert rule ${chain} tcp dport ${port} accept`).join(' && ');
		case 'none':
			return undefined;
	}
};

/**
 * Runs a command in the filesystem below the overlay, through a mount of its own that bypasses every check.
 * @param action a command; `$d` is the root of the filesystem
 */
export const byHand = (self: SelfSeen, action: string): string =>
	[
		`d=$(mktemp -d) && ${hfs(self, 'volfile')} > ~/hekafs.vol && glusterfs -f ~/hekafs.vol $d &&`,
		'  for i in $(seq 100); do [ -d $d/.hekafs/markers ] && break; sleep 0.2; done &&',
		`  ${action}; umount $d && rmdir $d`,
	].join('\n');
