/** Follows docs/guides/NODES.md to replace a permanently lost config server with a new machine of the same name. */
import {type Admin, createAdmin} from '../support/cluster/admin.ts';
import {Cluster, ROOT, waitForSentinel} from '../support/cluster/cluster.ts';
import {readDocumentedCommands} from '../support/documents/documented.ts';
import {runDoctor} from '../support/cluster/doctor.ts';
import {checkCommands} from '../support/documents/run-documented.ts';
import {stopHekafsd} from '../support/lab/host-daemons.ts';
import {LAB, nativeTest} from '../support/requirements.ts';

const NODES = 'docs/guides/NODES.md';
const SECTION = 'Replacing a lost server';

nativeTest(
	[...LAB, 'gluster'],
	"the doctor detects a new machine with a lost server's name, and the documented steps make it a server",
	async t => {
		await using cluster = await Cluster.startServing(3);
		const [h1, h2, h3] = [cluster.host(1), cluster.host(2), cluster.host(3)];
		await h1.writeFile(`${ROOT}/kept`, 'kept\n');

		await stopHekafsd(cluster.daemon(h3));
		await h3.shell(
			'pid=$(cat /run/glusterd.pid); kill -9 $pid; rm -rf /run/glusterd.pid /var/lib/glusterd/* /var/lib/hekafs/*',
		);
		await h3.startGlusterd();
		await cluster.start(h3);
		const admins = {h1: await createAdmin(h1), h3: await createAdmin(h3)};
		const {findings} = await runDoctor(h1);
		t.deepEqual(
			findings.map(({code}) => code),
			['node-replaced'],
		);

		const commands = readDocumentedCommands(NODES).filter(({heading}) => heading === SECTION);
		t.is(commands.length, 6);
		let token = '';
		await checkCommands(t, commands, host => {
			const admin = admins[host as keyof typeof admins];
			const bash: Admin['bash'] = async line => {
				const result = await admin.bash(line.replace('TOKEN', token));
				if (line === 'hfs_config token') token = result.stdout.trim();
				return result;
			};
			return {...admin, bash};
		});
		for (const host of [h1, h2, h3]) await waitForSentinel(host, 'healthy', true);
		await cluster.waitForIdenticalBricks([h1, h2, h3]);
		t.is(await h3.readFile(`${ROOT}/kept`), 'kept\n');
	},
);
