/**
 * A brick that mistakes a directory for a symbolic link is restarted and then receives the directory's content
 * (GLUSTER.md G14).
 */
import {randomUUID} from 'node:crypto';
import {REPLICATE_META} from '../../src/gluster/client-mount.ts';
import {Cluster, ROOT} from '../support/cluster/cluster.ts';
import {LAB, soakTest} from '../support/requirements.ts';
import {waitFor} from '../support/wait-for.ts';

/** The argument of `glusterfs.gfid.newfile` (gfid-access.c): owner, group, gfid, type, name, mode, umask. */
const MKDIR = `import os,stat,struct,sys
gfid,name=(each.encode()+b'\\0' for each in sys.argv[1:])
os.setxattr('/run/by-gfid','glusterfs.gfid.newfile',struct.pack('!II',0,0)+gfid+struct.pack('!I',stat.S_IFDIR|0o755)+name+struct.pack('!II',0o755,0))`;

/**
 * Creates the directory `$2` with the gfid `$1`, just after the host's brick has seen a symbolic link under that gfid.
 * This reproduces the outcome of a race that is too rare to test directly.
 */
const MAKE_MISTAKEN = `set -e; cd /var/lib/hekafs/bricks/*/; mkdir -p /run/by-gfid
attach() { glusterfs -f "$1" -l /run/by-gfid.log --aux-gfid-mount /run/by-gfid; }
all=$(ls -t /run/hekafs/gen-*.vol | head -1)
awk -v RS='end-volume' '/remote-host 127.0.0.1/ {print $0 RS}' $all >/run/own-brick.vol
handle=.glusterfs/$(echo $1 | cut -c1-2)/$(echo $1 | cut -c3-4)/$1
mkdir -p $(dirname $handle); ln -s nowhere .glusterfs/link; ln -P .glusterfs/link $handle
attach /run/own-brick.vol; until test -L /run/by-gfid/.gfid/$1; do sleep 0.05; done; umount /run/by-gfid
rm .glusterfs/link $handle
attach $all; until test "$(grep -c 'child_up.* = 1' /run/by-gfid/${REPLICATE_META})" = 2; do sleep 0.05; done
python3 -c "$3" $1 $2; umount /run/by-gfid`;

soakTest([...LAB, 'gluster'], 'restarts a brick that mistakes a directory for a symbolic link', async t => {
	await using cluster = await Cluster.startServing(2);
	// With two servers, quorum needs the first one. Nothing is written without it, so no heal is pending.
	for (const mistaken of [cluster.host(2), cluster.host(1)]) {
		const [gfid, name] = [randomUUID(), `on-${mistaken.name}`];
		await mistaken.shell(MAKE_MISTAKEN, [gfid, name, MKDIR]);
		const write = async () => cluster.host(1).exec(['sh', '-c', `echo 1 >${ROOT}/${name}/file`]);
		t.log(`${name}, the first write: ${(await write()).stderr || 'done'}`);
		await waitFor(
			() => cluster.readDaemonOutput(mistaken).includes(`mistakes directory ${gfid} for a symbolic link`),
			{
				what: `${mistaken.name} restarts its brick`,
			},
		);
		await waitFor(async () => (await write()).exitCode === 0, {
			what: 'a file can be created in the directory',
		});
		await cluster.waitUntilHealed();
		t.is(await mistaken.shell(`cat /var/lib/hekafs/bricks/*/${name}/file`), '1\n');
		t.is(cluster.readDaemonOutput(mistaken).split("restarting this node's brick").length, 2, 'once');
	}
});
