/**
 * Compares the inotify events of common commands on other nodes with those on a local filesystem (docs/reference/FILESYSTEM.md,
 * "Watching files"). Also tests event storms, crashes, partitions and watchers that write back.
 */
import {execFileSync} from 'node:child_process';
import {existsSync} from 'node:fs';
import {join} from 'node:path';
import {Cluster, ROOT, waitForSentinel} from '../support/cluster/cluster.ts';
import {type Host} from '../support/lab/lab-host.ts';
import {LAB, soakTest} from '../support/requirements.ts';
import {bySize} from '../support/size.ts';
import {waitFor} from '../support/wait-for.ts';
import {EVENT_FORMAT, InotifyEvents} from '../support/clients/inotify-events.ts';

const D = `${ROOT}/d`;
const SLOW = {timeoutMs: 60_000};

const watch = async (host: Host, directory: string): Promise<InotifyEvents> => {
	const watcher = await host.spawn(['inotifywait', '-m', '-q', '-r', '--format', EVENT_FORMAT, directory]);
	const inotify = new InotifyEvents(() => watcher.output(), directory);
	await waitFor(
		async () => (await host.shell(`touch ${directory}/seen`)) === '' && inotify.take().length > 0,
		{
			what: `${host.name} watches`,
		},
	);
	return inotify;
};

/** Each command runs in its own directory, which has the files `a` and `b`. */
const COMMANDS: Readonly<Record<string, string>> = {
	write: 'echo new >a; echo more >>b; echo third >c',
	cp: 'cp a c; cp -p b a',
	mv: 'mv a c; mv c b',
	sed: 'sed -i s/a/b/ a',
	vim: "vim -u NONE -es '+s/a/changed/' +wq a || true",
	git: 'git init -q --template= .; git add a b; git -c user.name=x -c user.email=x@x commit -qm 1; echo z >a; git checkout -q a',
	// inotifywait abandons a new directory if a file vanishes while it lists it, so these two exist already.
	rsync: 'cp a b from; rsync -a from/ to/; echo longer >from/a; rsync -a from/ to/',
	tar: 'tar cf /run/x.tar a b; rm a b; tar xf /run/x.tar',
	remove: 'mv a e/a; ln -s b l; ln b h; rm -r e b l h',
};

/** Normalizes events: masks temporary names and drops duplicates. */
const normalizeEvents = (events: readonly string[], directory: string): readonly string[] => [
	...new Set(
		events
			.filter(event => event.includes(` ${directory}/`) && !event.includes('.git'))
			.map(event => event.replace(/\/(sed\w{6}|\.[ab]\.\w{6}|4913|\.a\.sw\w+|a~)$/, '/TEMPORARY')),
	),
];

/** The only events that the documentation allows to be missing or extra. */
const MAY_DIFFER = /^(MODIFY|ATTRIB|CLOSE_WRITE|DELETE_SELF|MOVE_SELF|IGNORED)\b|TEMPORARY$/;

soakTest(
	[...LAB, 'gluster', 'inotify', 'rsync'],
	'common commands raise the same events on other nodes as on a local filesystem',
	async t => {
		await using cluster = await Cluster.startServing(3, bySize({small: 1, full: 2}));
		const [h1, h2, h3] = [cluster.host(1), cluster.host(2), cluster.host(3)];
		const prepare =
			'for c in "$@"; do mkdir $c; echo a >$c/a; echo b >$c/b; done; mkdir remove/e rsync/from rsync/to';
		const names = Object.keys(COMMANDS);
		await h1.shell(`mkdir ${D} /srv/d; for r in ${D} /srv/d; do cd $r; ${prepare}; done`, names, SLOW);
		await waitFor(async () => h2.exists(`${D}/remove/b`), {what: 'the files are seen'});
		const remote = await watch(h2, D);
		const local = await watch(h1, '/srv/d');
		// Changes made just before the watch was added are replayed too.
		await h1.shell(`echo >${D}/ready`);
		await remote.waitForEvents(['CLOSE_WRITE ready']);
		for (const [i, [name, command]] of Object.entries(COMMANDS).entries()) {
			const writer = i % 2 === 0 ? h1 : h3;
			await h1.shell(`cd /srv/d/${name}; ${command}; echo >end`, [], SLOW);
			await writer.shell(`cd ${D}/${name}; ${command}; echo >end`, [], SLOW);
			const expected = normalizeEvents(await local.waitForEvents([`CLOSE_WRITE ${name}/end`]), name);
			// Events inside a new directory may arrive after later events elsewhere.
			const required = expected.filter(event => !MAY_DIFFER.test(event));
			const received = normalizeEvents(
				await remote.waitForEvents([...required, `CLOSE_WRITE ${name}/end`]),
				name,
			);
			const differing = [
				...expected.filter(event => !received.includes(event)).map(event => `- ${event}`),
				...received.filter(event => !expected.includes(event)).map(event => `+ ${event}`),
			];
			t.log(`${name}: ${differing.join(', ') || 'the same'}`);
			t.deepEqual(
				differing.filter(event => !MAY_DIFFER.test(event.slice(2))),
				[],
				name,
			);
		}
	},
);

/** The cgroup that contains the cgroups of the user's systemd units. */
const GROUP = `hekafs-test-${process.pid}`;
const HIERARCHIES = ['/sys/fs/cgroup', '/sys/fs/cgroup/systemd', '/sys/fs/cgroup/unified'];
const SYSTEMD = `
mkdir -p /run/systemd/system /run/units/systemd/user
printf '[Path]\\nPathChanged=${D}/conf\\n' >/run/units/systemd/user/conf.path
printf '[Service]\\nType=oneshot\\nExecStart=/bin/cp ${D}/conf /srv/by-systemd\\n' >/run/units/systemd/user/conf.service
for top; do
	[ ! -e $top/cgroup.procs ] || { mkdir $top/${GROUP} && echo $$ >$top/${GROUP}/cgroup.procs; }
done
export XDG_RUNTIME_DIR=/run/units HOME=/run/units
exec /lib/systemd/systemd --user --unit=conf.path`;

const removeGroups = (): void => {
	for (const group of HIERARCHIES.map(top => join(top, GROUP)).filter(existsSync))
		execFileSync('find', [group, '-depth', '-type', 'd', '-exec', 'rmdir', '{}', ';']);
};

/** Reactions of a watcher: rewrite the file in upper case, in place or by replacing it. */
const REACTIONS = {
	written: `tr a-z A-Z <${D}/a >/run/a; cat /run/a >${D}/a`,
	replaced: `sed -i 's/.*/\\U&/' ${D}/a`,
};

soakTest(
	[...LAB, 'gluster', 'inotify'],
	'watchers get events for the final state after storms, write-back loops, a crash and a partition',
	async t => {
		await using cluster = await Cluster.startServing(3, bySize({small: 1, full: 2}));
		const [h1, h2, h3] = [cluster.host(1), cluster.host(2), cluster.host(3)];
		await h1.shell(`mkdir ${D}; echo a >${D}/a; echo b >${D}/b`);
		await waitFor(async () => (await h2.exists(`${D}/b`)) && h3.exists(`${D}/b`), {
			what: 'the files are seen',
		});

		// The same watcher runs on two nodes and watches only the file.
		const twins = [h2, h3];
		for (const [how, reaction] of Object.entries(REACTIONS)) {
			const watcherScript = `while inotifywait -q -e close_write,delete_self ${D}/a; do ${reaction}; echo >>/run/${how}; done`;
			const loops = await Promise.all(
				twins.map(async twin => twin.spawn(['setsid', 'sh', '-c', watcherScript])),
			);
			const countReactions = async (): Promise<readonly number[]> =>
				Promise.all(twins.map(async twin => (await twin.exec(['cat', `/run/${how}`])).stdout.length));
			let before: readonly number[] = [0, 0];
			const waitForReactions = async (text: string): Promise<void> => {
				const haveReacted = async (): Promise<boolean> =>
					(await countReactions()).every((count, i) => count > before[i]!);
				await waitFor(async () => (await h1.shell(`echo ${text} >${D}/a`)) === '' && haveReacted(), {
					intervalMs: 2000,
					what: `both watchers react (${how})`,
				});
			};
			await waitForReactions('hello');
			// Waits for a quiet period longer than one reaction.
			await waitFor(
				async () => {
					const now = await countReactions();
					const isQuiet = now.join() === before.join();
					before = now;
					return isQuiet;
				},
				{intervalMs: 6000, what: `the watchers have stopped reacting (${how})`},
			);
			t.log(`reactions of both watchers (${how}): ${before.join(', ')}`);
			// Suppressing the loop must not have suppressed later events.
			await waitForReactions('again');
			// A loop that is reacting has no inotifywait, so end its whole process group.
			for (const loop of loops) if (loop.running()) process.kill(-loop.outsidePid, 'SIGKILL');
		}

		const inotify = await watch(h2, D);
		const storm = `i=0; e=$(($(date +%s)+${bySize({small: 3, full: 8})})); while [ $(date +%s) -lt $e ]; do i=$((i+1)); echo $i >t$i; mv t$i b; done; echo last >end`;
		await h1.shell(`cd ${D}; ${storm}`, [], SLOW);
		const events = await inotify.waitForEvents(['MOVED_TO b', 'CLOSE_WRITE end']);
		t.log(`a storm of renames: ${events.length} events`);

		const daemon = cluster.daemon(h1);
		await h1.shell(`echo lost >${D}/b`);
		daemon.signal('SIGKILL');
		await daemon.exited;
		await cluster.start(h1);
		await waitForSentinel(h1, 'healthy', true);
		await h1.shell(`echo >${ROOT}/other`);
		await inotify.waitForEvents(['CLOSE_WRITE b']);
		// The events inferred from the crash can follow the first of these in the same batch.
		for (const name of ['first', 'second']) {
			await h1.shell(`mkdir ${D}/${name}`);
			await inotify.waitForEvents([`CREATE,ISDIR ${name}`]);
		}

		await h2.partition();
		await waitForSentinel(h2, 'writable', false);
		// Discards the other events that the crash has caused.
		inotify.take();
		await h1.shell(`cd ${D}; for i in 1 2 3 4 5; do echo $i >b; done; mkdir new; rm end`, [], SLOW);
		t.deepEqual(inotify.take(), [], 'no events while partitioned');
		await h2.healNet();
		const after = await inotify.waitForEvents(['CLOSE_WRITE b', 'CREATE,ISDIR new', 'DELETE end']);
		t.is(after.filter(event => event === 'CLOSE_WRITE b').length, 1, 'once');
	},
);

soakTest([...LAB, 'gluster', 'systemd'], 'a path unit reacts to remote changes', async t => {
	t.teardown(removeGroups);
	await using cluster = await Cluster.startServing(2);
	const [h1, h2] = [cluster.host(1), cluster.host(2)];
	await h1.shell(`mkdir ${D}; echo 1 >${D}/conf`);
	await h2.spawn(['sh', '-c', SYSTEMD, 'sh', ...HIERARCHIES]);
	await waitFor(
		async () => {
			await h1.shell(`echo 2 >${D}/t; mv ${D}/t ${D}/conf`);
			return h2.exists('/srv/by-systemd');
		},
		{intervalMs: 2000, what: 'the unit has reacted'},
	);
	await h1.shell(`echo 3 >${D}/conf`);
	await t.notThrowsAsync(
		waitFor(async () => (await h2.readFile('/srv/by-systemd')) === '3\n', {
			what: 'the unit has copied the file',
		}),
	);
});
