/** Tests how glusterd's lost state is detected, reconstructed and written. */
import {mkdirSync, mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync} from 'node:fs';
import {tmpdir} from 'node:os';
import {join} from 'node:path';
import test, {type ExecutionContext} from 'ava';
import {
	chooseOperatingVersion,
	readPeerFiles,
	writeGlusterdState,
} from '../../../../src/cluster/identity/glusterd-state.ts';
import {checkGlusterdUuid, mergePeers} from '../../../../src/cluster/identity/pool.ts';
import {buildKeyring, newKey, NOW} from '../../../support/keys.ts';
import {uuidOf} from '../../../support/sets.ts';

const [N1, N2, N3, N4] = [uuidOf(1), uuidOf(2), uuidOf(3), uuidOf(4)];
const [k1, k2, k3] = await Promise.all([newKey(), newKey(), newKey()]);
const keyring = buildKeyring([N1, k1], [N2, k2], [N3, k3]);

test('a missing UUID matters only in a cluster, and another UUID always', t => {
	t.is(checkGlusterdUuid(N1, N1, true), undefined);
	t.is(checkGlusterdUuid(N1, undefined, false), undefined);
	t.regex(checkGlusterdUuid(N1, undefined, true)!.text, /no UUID/);
	t.true(checkGlusterdUuid(N1, N2, false)!.remedy.includes(N1));
});

test("lists the peers of all sources, and other members under the keyring's names", t => {
	const sources = [
		{uuid: N1, addresses: ['self']},
		{uuid: N4, addresses: ['not-joined']},
		{uuid: N2, addresses: ['a']},
		{uuid: N2, addresses: ['b', 'a']},
	];
	t.deepEqual(mergePeers(N1, keyring, sources), [
		{uuid: N4, addresses: ['not-joined']},
		{uuid: N2, addresses: ['a', 'b']},
		{uuid: N3, addresses: [keyring.findValidKeys(N3)[0]!.name]},
	]);
});

test("an old address stays as an alias, unless it is now another node's", t => {
	const shifted = keyring.setAddress(N2, 'c', k1, NOW).setAddress(N3, 'd', k1, NOW);
	const sources = [
		{uuid: N2, addresses: ['b']},
		{uuid: N3, addresses: ['c']},
	];
	t.deepEqual(mergePeers(N1, shifted, sources), [
		{uuid: N2, addresses: ['c', 'b']},
		{uuid: N3, addresses: ['d']},
	]);
});

const createDirectory = (t: ExecutionContext): string => {
	const directory = mkdtempSync(join(tmpdir(), 'hekafs-glusterd-'));
	t.teardown(() => rmSync(directory, {recursive: true}));
	return directory;
};
const read = (...names: string[]): string => readFileSync(join(...names), 'utf8');

test("takes the operating version from the pool, the local file or glusterd's release, or refuses", async t => {
	const directory = createDirectory(t);
	const choose = async (ofPool: number | null, stdout: string): Promise<number> =>
		chooseOperatingVersion(directory, ofPool, async () => Promise.resolve({exitCode: 0, stdout, stderr: ''}));
	t.is(await choose(null, 'glusterfs 11.1\n'), 110_000);
	await t.throwsAsync(choose(null, ''), {code: 'HEKAFS_PROGRAM_FAILED'});
	writeFileSync(join(directory, 'glusterd.info'), `UUID=${N3}\noperating-version=100000\n`);
	t.is(await choose(null, 'glusterfs 11.1\n'), 100_000);
	t.is(await choose(90_000, 'glusterfs 11.1\n'), 90_000);
});

test('writes the UUID and the peers, and saves the previous files', t => {
	const directory = createDirectory(t);
	for (const name of ['peers', 'vols']) mkdirSync(join(directory, name));
	writeFileSync(join(directory, 'peers', N4), 'old');
	writeFileSync(join(directory, 'glusterd.info'), `UUID=${N3}\noperating-version=100000\n`);

	const peers = [{uuid: N2, addresses: ['a', 'b']}];
	const saved = writeGlusterdState(directory, N1, {operatingVersion: 90_000, peers});
	t.is(read(directory, 'glusterd.info'), `UUID=${N1}\noperating-version=90000\n`);
	t.deepEqual(readdirSync(join(directory, 'peers')), [N2]);
	t.is(read(directory, 'peers', N2), `uuid=${N2}\nstate=3\nhostname1=a\nhostname2=b\n`);
	t.is(read(saved, 'peers', N4), 'old');

	const discarded = writeGlusterdState(directory, N4, {operatingVersion: 90_000, peers: []}, ['vols']);
	t.is(read(directory, 'glusterd.info'), `UUID=${N4}\noperating-version=90000\n`);
	t.deepEqual(readdirSync(discarded).toSorted(), ['glusterd.info', 'peers', 'vols']);
});

test('leaves the previous files in place after an error', t => {
	const directory = createDirectory(t);
	for (const name of ['peers', 'vols']) mkdirSync(join(directory, name));
	for (const name of ['glusterd.info', 'peers/a', 'vols/b']) writeFileSync(join(directory, name), 'old');
	const unwritable = [{uuid: 'missing/file' as typeof N2, addresses: ['a']}];
	// The first case fails at a write, and the second at a rename.
	for (const [peers, discard] of [
		[unwritable, ['vols']],
		[[], ['vols', 'vols']],
	] as const) {
		t.throws(
			() => writeGlusterdState(directory, N1, {operatingVersion: 90_000, peers: [...peers]}, discard),
			{code: 'ENOENT'},
		);
		for (const name of ['glusterd.info', 'peers/a', 'vols/b']) t.is(read(directory, name), 'old');
	}
});

test('reads the peers and their aliases from the files, except for an incomplete probe', t => {
	const directory = createDirectory(t);
	t.deepEqual(readPeerFiles(directory), []);
	const peers = [{uuid: N4, addresses: ['a', '10.0.0.4']}];
	writeGlusterdState(directory, N1, {operatingVersion: 90_000, peers});
	writeFileSync(
		join(directory, 'peers', 'b'),
		'uuid=00000000-0000-0000-0000-000000000000\nstate=0\nhostname1=b\n',
	);
	t.deepEqual(readPeerFiles(directory), peers);
});
