/** What any release has stored opens whole: on three servers, after a recovery, on a local backend and with `hekafs-up`. */
import {createHash} from 'node:crypto';
import {mkdtemp, rm} from 'node:fs/promises';
import {tmpdir} from 'node:os';
import {join} from 'node:path';
import {type ExecutionContext} from 'ava';
import {joinAll, ROOT, runHfsConfig, waitForReason, waitForSentinel} from '../support/cluster/cluster.ts';
import {readUntilMirrorServes} from '../support/cluster/read-sources.ts';
import {buildOldCommit, provideOldCommit, type Release, RELEASES} from '../support/daemon/old-build.ts';
import {type Host} from '../support/lab/lab-host.ts';
import {Lab} from '../support/lab/lab.ts';
import {repositoryPath} from '../support/programs.ts';
import {LAB, nativeTest, soakTest} from '../support/requirements.ts';
import {
	BACKUP_FILE,
	CHANGED_FILE,
	describeTree,
	type FixtureKind,
	LOCAL_BACKEND,
	readStoredData,
	REMOVED_FILE,
	STORED_DATA_FILE,
	type StoredData,
	unpackFixture,
} from './fixtures.ts';

const NEEDS = [...LAB, 'gluster', 'attr'] as const;
const BRICK = '/var/lib/hekafs/bricks/*';
const HEKAFS_UP = [join(repositoryPath, 'hekafs-up'), '--bin-dir', '/mnt/bin'];

/** Removes the extended attributes from a mirror's record, as if its release had missed them (GLUSTER.md G36). */
const DROP_XATTRS = `import os, sys, zlib
record = os.getxattr(sys.argv[1], 'trusted.hekafs.file')[4:152] + bytes(4)
os.setxattr(sys.argv[1], 'trusted.hekafs.file', zlib.crc32(record).to_bytes(4, 'little') + record)`;

const bootFixture = async (release: Release, kind: FixtureKind): Promise<Lab> =>
	Lab.up(kind === 'cluster' ? 3 : 1, {prepare: async host => unpackFixture(release, kind, host)});

const readExpected = async (lab: Lab): Promise<StoredData> =>
	JSON.parse(await lab.host(1).readFile(STORED_DATA_FILE)) as StoredData;

/** Compares a host's answers with those of the old release, and reads the content of each past version. */
const assertOpensWhole = async (t: ExecutionContext, host: Host, expected: StoredData): Promise<void> => {
	const {log, ...found} = await readStoredData(host);
	const quarantine = expected.quarantine.map(entry => ({needsReview: false, ...entry}));
	// A release may have written further records after it was asked.
	t.deepEqual({...found, log: log.slice(0, expected.log.length)}, {...expected, quarantine});
	t.like(expected.versions, [{length: 3}, {length: 1}]);
	for (const [i, path] of [CHANGED_FILE, REMOVED_FILE].entries())
		for (const {version} of expected.versions[i]!) {
			const content = await runHfsConfig(host, 'show', `${path}@${String(version)}`);
			t.is(createHash('sha256').update(content).digest('hex'), String(version));
		}
};

/** Restores a removed file, a quarantined version and then the backup. */
const assertRestores = async (t: ExecutionContext, host: Host, expected: StoredData): Promise<void> => {
	await runHfsConfig(
		host,
		'restore',
		`${REMOVED_FILE}@${String(expected.versions[1]![0]!['version'])}`,
		'--yes',
	);
	t.is(
		await host.shell(`cd ${ROOT}; stat -c '%a %u:%g' gone ${REMOVED_FILE}; cat ${REMOVED_FILE}`),
		'750 1234:5678\n600 0:0\nTOPSECRET\n',
	);
	for (const {id} of expected.quarantine) {
		await runHfsConfig(host, 'quarantine', 'restore', String(id), '--replace');
		t.is(await host.readFile(`${ROOT}/contested`), 'lost\n');
	}
	await host.shell(`cd ${ROOT} && rm -r app gone links`);
	const before = await describeTree(host);
	await runHfsConfig(host, 'restore', BACKUP_FILE, '--yes');
	const after = await describeTree(host);
	if (expected.quarantine.length === 0) return void t.is(after, expected.tree);
	// The backup replaces the quarantined version, so that file gets a newer mtime.
	const mtime = /(?<=^\.\/contested )\S+/m;
	t.true(Number(mtime.exec(after)![0]) > Number(mtime.exec(before)![0]));
	t.is(after.replace(mtime, ''), expected.tree.replace(mtime, ''));
};

const start = async (host: Host): Promise<void> => {
	await host.startGlusterd();
	await host.startHekafsd();
};

for (const release of Object.keys(RELEASES) as Release[]) {
	const hasKeys = release >= '0.3.0';
	// The oldest release needs the most migrations. test/unit/migrate/fixtures.test.ts reads the formats of all.
	const releaseTest = release === '0.1.0' ? nativeTest : soakTest;

	// Only 0.3.0 has left announcements.
	const clusterTest = release === '0.3.0' ? nativeTest : releaseTest;

	clusterTest(NEEDS, `three servers open the data of ${release}`, async t => {
		await using lab = await bootFixture(release, 'cluster');
		const [h1, h2, h3] = lab.hosts as [Host, Host, Host];
		const expected = await readExpected(lab);
		t.is(expected.quarantine.length, 1);
		const countNames = `getfattr -m gfid2path ${BRICK}/links/0 | grep -c gfid2path || true`;
		const hasStoredNames = release <= '0.3.0';
		t.is(await h2.shell(countNames), hasStoredNames ? '6\n' : '0\n');
		const listAnnounced = `ls ${BRICK}/.hekafs/writers | grep -vx scopes || true`;
		const announced = release === '0.3.0' ? await h1.shell(listAnnounced) : undefined;

		await start(h2);
		await waitForReason([h2], /^reading-mirror/m);
		t.is(await describeTree(h2), expected.tree, 'the mirror serves without quorum');
		t.is(await h2.shell(countNames), hasStoredNames ? '1\n' : '0\n');

		if (release !== '0.1.0') await h3.run(['python3', '-c', DROP_XATTRS, '/var/lib/hekafs/copy/tree/app']);
		await Promise.all([h1, h3].map(start));
		if (!hasKeys) await joinAll(h1, [h2, h3]);
		for (const host of lab.hosts) await waitForSentinel(host, 'healthy', true);
		await assertOpensWhole(t, h3, expected);
		await readUntilMirrorServes(h3, async () =>
			t.is(await h3.shell(`getfattr -n user.note --only-values ${ROOT}/app`), 'directory'),
		);
		if (announced !== undefined) {
			const inGap = new Date(Number(/-(\d+)-\w{12}$/m.exec(announced)![1]) + 1).toISOString();
			const {exitCode, stdout} = await h1.hfs(['restore', 'app', '--at', inGap, '--dry-run']);
			t.is(exitCode, 3);
			t.regex(stdout, /^inexact \(any path\): .*h3/m);
			t.is(await h1.shell(listAnnounced), '');
		}
		await assertRestores(t, h1, expected);
	});

	releaseTest(NEEDS, `recover keeps the data of ${release}`, async t => {
		await using lab = await bootFixture(release, 'cluster');
		const h1 = lab.host(1);
		const expected = await readExpected(lab);
		for (const lost of lab.hosts.slice(1)) await lost.powerOff();
		await start(h1);
		if (!hasKeys) await runHfsConfig(h1, 'token');
		await waitForReason([h1], /^no-quorum/m);
		await runHfsConfig(h1, 'recover', '--yes');
		await assertOpensWhole(t, h1, expected);
	});

	releaseTest([...LAB, 'fuse'], `a local backend opens the data of ${release}`, async t => {
		await using lab = await bootFixture(release, 'local');
		const [host, expected] = [lab.host(1), await readExpected(lab)];
		await host.startHekafsd({flags: LOCAL_BACKEND});
		await assertOpensWhole(t, host, expected);
		await assertRestores(t, host, expected);
		t.regex(await runHfsConfig(host, 'purge', 'gone', '--yes'), /^Erased \d+ version/m);
	});
}

for (const release of ['0.1.0', '0.3.0'] as const)
	nativeTest(NEEDS, `hekafs-up mounts the state that the hekafs-up of ${release} has left`, async t => {
		await using lab = await bootFixture(release, 'hekafs-up');
		t.regex(await lab.host(1).run(HEKAFS_UP), /initial values: already present/);
		await assertOpensWhole(t, lab.host(1), await readExpected(lab));
	});

soakTest(NEEDS, 'hekafs-up restarts a running hekafsd 0.3.0 instead of reloading it', async t => {
	const build = await mkdtemp(join(tmpdir(), 'hekafs-old-'));
	t.teardown(async () => rm(build, {recursive: true}));
	await provideOldCommit(RELEASES['0.3.0']);
	await buildOldCommit(build, RELEASES['0.3.0']);
	await using lab = await bootFixture('0.3.0', 'hekafs-up');
	const host = lab.host(1);
	await host.run([join(build, 'hekafs-up'), ...HEKAFS_UP.slice(1)]);
	t.regex(await host.run(HEKAFS_UP), /hekafsd: stopped/);
	t.regex(await host.readFile('/var/log/hekafs/hekafsd.log'), /migrated \S+ from HekaFS 0\.3/);
	await assertOpensWhole(t, host, await readExpected(lab));
});
