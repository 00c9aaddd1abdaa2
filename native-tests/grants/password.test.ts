/** Runs the guide to a database password with a real PostgreSQL, a follower and a CI runner. */
import {type Admin, createAdmin} from '../support/cluster/admin.ts';
import {Cluster} from '../support/cluster/cluster.ts';
import {readDocumentedCommands} from '../support/documents/documented.ts';
import {checkCommands} from '../support/documents/run-documented.ts';
import {LAB, nativeTest} from '../support/requirements.ts';

const START_DATABASE = `PATH=$PATH:$(ls -d /usr/lib/postgresql/*/bin | tail -n 1)
	install -d -o postgres /srv/db; cd /srv/db
	as_owner() { setpriv --reuid=postgres --regid=postgres --clear-groups "$@"; }
	as_owner initdb --no-sync -U admin -A trust data
	printf 'host all admin all trust\\nhost all all all scram-sha-256\\n' >data/pg_hba.conf
	as_owner pg_ctl -D data -l log -o '-h 0.0.0.0 -k /srv/db -c fsync=off -c dynamic_shared_memory_type=mmap' start
	psql -h 127.0.0.1 -U admin -d postgres -c 'CREATE ROLE shop LOGIN' -c 'CREATE DATABASE shop'`;

nativeTest(
	[...LAB, 'gluster', 'postgresql'],
	'the guide to a database password works, and CI sees no password',
	async t => {
		await using cluster = await Cluster.startServing(1);
		const [member, application, runner] = [
			cluster.host(1),
			await cluster.lab.addHost(),
			await cluster.lab.addHost(),
		];
		await member.shell(`set -e; ${START_DATABASE}`);
		const [h1, h2, shell] = [
			await createAdmin(member),
			await createAdmin(application),
			await createAdmin(runner),
		];
		let jobLog = '';
		const passwords = new Set<string>();
		const h3: Admin = {
			host: runner,
			async bash(line) {
				const result = await shell.bash(
					`cd; [ ! -e ci.grant ] || export HEKAFS_GRANT=$(cat ci.grant)\n${line}`,
				);
				jobLog += result.stdout + result.stderr;
				const {stdout} = await h2.bash('cut -d : -f 5 /etc/hekafs/shop/pgpass');
				if (stdout !== '') passwords.add(stdout.trim());
				return result;
			},
		};
		const admins: Record<string, Admin> = {h1, h2, h3};
		await checkCommands(t, readDocumentedCommands('docs/guides/SECRETS.md'), name => admins[name!]!);

		const logIn = async (password: string) =>
			(await h2.bash(`PGPASSWORD=${password} psql -w -h h1 -U shop -d shop -c 'SELECT 1'`)).exitCode;
		t.deepEqual(await Promise.all([...passwords].map(logIn)), [2, 2, 0]);
		for (const password of passwords) t.false(jobLog.includes(password));
		t.regex((await h1.bash('hfs_config show shop/pgpass@-1')).stderr, /has no earlier version/);
	},
);
