/** The same releases for real services on a member and on a follower. */
import {fileURLToPath} from 'node:url';
import {type ExecutionContext} from 'ava';
import {
	installSiteHook,
	listSiteFiles,
	PRINT_FILES,
	printFiles,
	type SiteRelease,
	SiteServices,
} from '../support/clients/site-services.ts';
import {Cluster, ROOT, runHfsConfig} from '../support/cluster/cluster.ts';
import {createGrant, HFS_CONFIG} from '../support/cluster/grants.ts';
import {cutPower, mountExt4Disk, runOnDiskSnapshot} from '../support/faults/loop-disk.ts';
import {type HostProcess} from '../support/lab/host-process.ts';
import {type Host} from '../support/lab/lab-host.ts';
import {LAB, nativeTest} from '../support/requirements.ts';
import {bySize, IS_FULL_SIZE, TEST_TIMING} from '../support/size.ts';
import {waitFor} from '../support/wait-for.ts';

const COPY = '/var/lib/hekafs/copy';
const GRANT = ['--grant', '/srv/site.grant'];
const KILLER = fileURLToPath(new URL('../support/faults/kill-at-call.js', import.meta.url));

/** Every part of the site has the same number. */
const uniform = (n: number): SiteRelease => ({hosts: n, zone: n, page: n, docs: n});

const deploy = async (member: Host, release: SiteRelease, ...options: string[]) => {
	// Like an archive or a cache of a build, the source has old times.
	const write = `rm -rf /srv/source; mkdir /srv/source; cd /srv/source
		while [ $# -gt 0 ]; do mkdir -p "$(dirname "$1")"; printf %s "$2" >"$1"; touch -d 2020-01-01 "$1"; shift 2; done`;
	await member.shell(write, Object.entries(listSiteFiles(release)).flat());
	return member.hfs(['apply', '/srv/source', 'site', '--delete', '--yes', '--json', ...options]);
};

const startFollower = async (host: Host): Promise<HostProcess> => {
	const follower = await host.spawn(
		[...HFS_CONFIG, 'follow', COPY, ...GRANT, '--plugins', '/etc/hekafs.d'],
		TEST_TIMING,
	);
	await follower.waitForOutput(/following/);
	return follower;
};

/** Starts a follower that reaches no member, and prints its files as soon as it has found that out. */
const RESTART_OFFLINE = `restart() {
	log=$(mktemp -p /run); unshare -n ${HFS_CONFIG.join(' ')} follow "$1" ${GRANT.join(' ')} >$log 2>&1 &
	for _ in $(seq 3000); do [ ! -s $log ] || break; sleep 0.02; done; kill -KILL $!; wait $! 2>/dev/null
	grep -e interrupted -e 'local edit' $log; (cd "$1/site" && ${PRINT_FILES})
}`;

/**
 * Kills the follower at each step of an update in turn. After each kill, it restarts without the cluster: once on its
 * disk, and once on what a power cut would have left of that.
 * @returns The last release.
 */
const killAtEachStep = async (
	t: ExecutionContext,
	member: Host,
	host: Host,
	first: SiteRelease,
): Promise<SiteRelease> => {
	let [stored, wanted] = [first, first];
	const outcomes = {former: 0, finished: 0};
	for (let step = 1; step < 80; step++) {
		if (stored === wanted) {
			wanted = uniform(10 + step);
			t.is((await deploy(member, wanted, '--no-wait')).exitCode, 0);
		}
		const argv = [process.execPath, '--import', KILLER, HFS_CONFIG[1]!, 'follow', COPY, ...GRANT, '--once'];
		const {exitCode} = await host.exec(argv, {env: {KILL_AT_CALL: String(step)}});
		const [before, after] = [stored, wanted].map(each => printFiles(listSiteFiles(each)));
		const left = await host.shell(`cd ${COPY}/site && ${PRINT_FILES}`);
		const afterCut = await runOnDiskSnapshot(host, '', `${RESTART_OFFLINE}; restart "$PWD/copy"`);
		const afterKill = await host.shell(`${RESTART_OFFLINE}; restart ${COPY}`);
		// Once a service can have seen a new file, the release must not be lost.
		const allowed = left === before ? [before, after] : [after];
		t.true(allowed.includes(afterCut), `after a power cut at step ${step}:\n${afterCut}`);
		t.true(allowed.includes(afterKill), `after a kill at step ${step}:\n${afterKill}`);
		if (afterKill === after) stored = wanted;
		if (afterKill === before) outcomes.former++;
		else if (left !== after) outcomes.finished++;
		if (exitCode !== 0) continue;
		t.true(outcomes.former >= 3 && outcomes.finished >= 3, JSON.stringify(outcomes));
		t.log(`${step - 1} kills: ${JSON.stringify(outcomes)}`);
		return stored;
	}
	throw new Error('the follower never completes an update');
};

nativeTest(
	[...LAB, 'gluster', 'nginx', 'dns', 'inotify'],
	'services on a member and on a follower take the same releases, also if the follower is killed or loses power',
	async t => {
		const servers = bySize({small: 1, full: 3});
		await using cluster = await Cluster.startServing(servers);
		const [member, host] = [cluster.host(1), await cluster.lab.addHost()];
		let release = uniform(1);
		await deploy(member, release);
		// With two top-level directories.
		await createGrant(member, host, 'site', 'site', 'other');
		await mountExt4Disk(host);
		for (const each of [member, host]) await installSiteHook(each);
		const follower = await startFollower(host);
		await waitFor(async () => (await runHfsConfig(member, 'plugins')).includes('site'), {
			what: 'the hook is loaded',
		});
		const sides = await Promise.all([
			SiteServices.start(member, `${ROOT}/site`),
			SiteServices.start(host, `${COPY}/site`),
		]);
		const check = async (...changed: string[]): Promise<void> => {
			for (const side of sides) {
				await side.waitFor(release);
				await side.waitForEvents(changed);
			}
		};
		/** Success means that BIND serves the release on both, without any further wait. */
		const checkLoaded = async (): Promise<void> => {
			for (const side of sides) t.is(await side.readLoaded(), `192.0.2.${100 + release.zone}\n`);
		};
		const take = async (changes: Partial<SiteRelease>, ...changed: string[]): Promise<string> => {
			const {exitCode, stdout, stderr} = await deploy(member, (release = {...release, ...changes}));
			t.is(exitCode, 0, stdout + stderr);
			await checkLoaded();
			await check(...changed);
			return (JSON.parse(stdout) as {id: string}).id;
		};
		await check();

		await take({hosts: 2}, 'hosts/shop');
		await take({hosts: 3, zone: 3, page: 3}, 'hosts/shop', 'zones/test', 'www/page');
		await take({docs: 4}, 'www/docs-1', 'www/docs-4');
		if (IS_FULL_SIZE) await cluster.host(3).powerOff();

		const failed = await deploy(member, {...uniform(5), isBroken: true});
		t.is(failed.exitCode, 1);
		t.regex(failed.stderr, /rolled back/);
		await checkLoaded();
		await check('zones/test');

		const good = release;
		const id = await take(uniform(6), 'zones/test');
		await runHfsConfig(member, 'undo', id, '--yes');
		release = good;
		await checkLoaded();
		await check('zones/test');

		// BIND loads a local edit, and then the file that replaces it.
		const zone = `${COPY}/site/zones/test`;
		await host.shell(
			`: >/run/site/loaded; sed -i s/2.103/2.199/ ${zone}; kill -HUP $(cat /run/site/named.pid)`,
		);
		await waitFor(async () => (await sides[1].readLoaded()) !== '', {
			what: 'the hook runs after the reversal',
		});
		await checkLoaded();

		// An older version returns in the place of a deleted file.
		await take({zone: 8}, 'zones/test');
		await member.run(['rm', `${ROOT}/site/zones/test`]);
		await runHfsConfig(member, 'restore', 'site/zones/test@-2');
		release = good;
		await checkLoaded();

		const readTimes = async (): Promise<number[]> =>
			Promise.all([
				member.shell(`stat -c %.9Y ${ROOT}/site/same/file`),
				host.shell(`stat -c %.9Y ${COPY}/site/same/file`),
			]).then(texts => texts.map(Number));
		const times = await readTimes();
		await member.run(['touch', `${ROOT}/site/same/file`]);
		await waitFor(async () => (await readTimes()).every((time, i) => time > times[i]!), {
			what: 'the file is newer on both',
		});

		await follower[Symbol.asyncDispose]();
		release = await killAtEachStep(t, member, host, release);
		await startFollower(host);
		await check('hosts/shop');
		await take(uniform(7), 'hosts/shop', 'zones/test', 'www/page');

		await cutPower([host]);
		await host.powerOn();
		await mountExt4Disk(host);
		t.is(await host.shell(`${RESTART_OFFLINE}; restart ${COPY}`), printFiles(listSiteFiles(release)));
	},
);
