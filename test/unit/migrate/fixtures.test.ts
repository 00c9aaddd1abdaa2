/** The migrations on the disks that each release has left, also when interrupted between any two file operations. */
import {AsyncLocalStorage, createHook} from 'node:async_hooks';
import {execFileSync} from 'node:child_process';
import {mkdirSync, mkdtempSync, readdirSync, readFileSync, renameSync, rmSync, writeFileSync} from 'node:fs';
import {join} from 'node:path';
import {type ExecutionContext} from 'ava';
import {importOldHistory} from '../../../src/migrate/old-history.ts';
import {unpackMirror} from '../../../src/migrate/packed-mirror.ts';
import {migrateStateDirectory} from '../../../src/migrate/state-directory.ts';
import {hashContent, HISTORY_DIRECTORY} from '../../../src/store/history/events.ts';
import {listPathVersions} from '../../../src/store/history/file-versions.ts';
import {ContentLoader, loadHistory} from '../../../src/store/history/store.ts';
import {MirrorStore} from '../../../src/store/mirror/store.ts';
import {bindBackingCalls, openBacking} from '../../../src/system/backing/backing.ts';
import {STORED_DATA_FILE, type StoredData, unpackFixture} from '../../../native-tests/migrate/fixtures.ts';
import {type Release, RELEASES} from '../../../native-tests/support/daemon/old-build.ts';
import {DEFAULT_TIMEOUT_MS} from '../../../native-tests/support/wait-for.ts';
import {readMirror} from '../../../src/store/tree/read-tree.ts';
import {writeCheckpoint} from '../../../src/store/history/checkpoint.ts';
import {applyPurges} from '../../../src/store/history/purge.ts';
import {readJournals} from '../../../src/store/journal/tailer.ts';
import {assumeBytePath} from '../../../src/system/util/byte-path.ts';
import {testWith} from '../../support/privileged.ts';

/** Bricks and mirrors have attributes in `trusted.`. */
const asRoot = testWith('CAP_SYS_ADMIN');
const log = (): void => undefined;

const shell = (script: string, cwd: string): string =>
	execFileSync('sh', ['-ec', script], {cwd, encoding: 'latin1'});

/** Unpacks the disk of h1 into memory, because each run of a migration syncs. */
const unpack = async (t: ExecutionContext, release: Release) => {
	const directory = mkdtempSync('/dev/shm/hekafs-migrate-');
	t.teardown(() => rmSync(directory, {recursive: true}));
	await unpackFixture(release, 'cluster', {name: 'h1', directory});
	const state = join(directory, 'var/lib/hekafs');
	const brick = join(state, 'bricks', readdirSync(join(state, 'bricks'))[0]!);
	rmSync(join(brick, '.glusterfs'), {recursive: true});
	const file = join(state, 'state.json');
	writeFileSync(file, readFileSync(file, 'utf8').replace('/var/lib/hekafs', state));
	return {directory, state, brick};
};

/**
 * Runs a migration, and copies `target` whenever it has changed before an asynchronous operation begins: a killed process
 * leaves one of these states. Then repeats the migration on each copy.
 * @param migrate Resolves with a description of the result, which must always be the same.
 * @returns That description.
 */
const checkEachCrashPoint = async <T>(
	t: ExecutionContext,
	target: string,
	migrate: () => Promise<T>,
): Promise<T> => {
	const copies = mkdtempSync('/dev/shm/hekafs-crashed-');
	t.teardown(() => rmSync(copies, {recursive: true}));
	const states = new Set<string>();
	const copyState = (): void => {
		const state = shell(`find . -printf '%p %s\\n'; getfattr -Rh -m 'hekafs|gfid2path' .`, target);
		if (!states.has(state)) shell(`cp -a . ${copies}/${states.add(state).size}`, target);
	};
	const isMigrating = new AsyncLocalStorage<true>();
	const init = (_id: number, type: string): void => {
		if (type !== 'PROMISE' && isMigrating.getStore() === true) copyState();
	};
	const hook = createHook({init}).enable();
	const expected = await isMigrating.run(true, migrate).finally(() => {
		hook.disable();
		isMigrating.disable();
	});
	t.true(states.size > 5, `${states.size} crash points`);
	for (const name of readdirSync(copies)) {
		rmSync(target, {recursive: true});
		renameSync(join(copies, name), target);
		t.deepEqual(await migrate(), expected, `crash point ${name}`);
	}
	return expected;
};

asRoot('the migration of a state directory survives a crash at any point', async t => {
	const {directory, state} = await unpack(t, '0.1.0');
	const run = join(directory, 'run');
	mkdirSync(run);
	const result = await checkEachCrashPoint(t, state, async () => {
		await migrateStateDirectory({state, run}, log);
		await new MirrorStore(join(state, 'copy')).prepare();
		const mirror =
			'find copy | LC_ALL=C sort | LC_ALL=C xargs getfattr -d -m - -e hex; grep -r "" copy | LC_ALL=C sort';
		return shell(
			`ls copy; cat state.json; getfattr -m gfid2path bricks/*/links/0 | grep -c gfid2; ${mirror}`,
			state,
		);
	});
	t.regex(result, /^tree\n\{\s*"version".*\}\n1\n.*copy\/tree\/contested:winner/s);
});

/** Imports the old files of a brick, and describes its history. */
const importHistory = async (root: string) => {
	await using backing = openBacking({root});
	const files = bindBackingCalls(backing, () => DEFAULT_TIMEOUT_MS);
	const self = '00000000-0000-4000-8000-000000000001';
	await importOldHistory({files, self, startedMs: 2 ** 41, requireSpace: async () => Promise.resolve(), log});
	const {timelines, names} = await loadHistory(files);
	const versions = [];
	for (const {path, timeMs, attributes, content} of listPathVersions(timelines, ''))
		versions.push({
			path,
			timeMs,
			attributes,
			text: (await new ContentLoader(files).read(content))!.toString(),
		});
	const leftovers = [
		...names.filter(
			name => !/^(lock|summary\.json)$/.test(name) && !names.includes(name.replace(/(\.\w+)?$/, '.log')),
		),
		...((await files.list('.hekafs/writers')) ?? []),
	];
	return {versions, gaps: timelines.gaps, leftovers};
};

asRoot('the import of old versions survives a crash at any point', async t => {
	const {brick} = await unpack(t, '0.2.0');
	const {versions, leftovers} = await checkEachCrashPoint(t, join(brick, HISTORY_DIRECTORY), async () =>
		importHistory(brick),
	);
	t.deepEqual(leftovers, []);
	t.deepEqual(
		versions.filter(({path}) => path === 'app/conf').map(({text}) => text.slice(0, 6)),
		['first\n', '1\n2\n3\n', 'presen'],
	);
});

asRoot('the import of old announcements survives a crash at any point', async t => {
	const {brick} = await unpack(t, '0.3.0');
	const {gaps, leftovers} = await checkEachCrashPoint(t, join(brick, '.hekafs'), async () =>
		importHistory(brick),
	);
	t.deepEqual(leftovers, []);
	t.like(gaps.at(-1), {cause: 'crash'});
});

asRoot('a mirror of 0.1.0 with a torn index is converted from the previous index', async t => {
	const copy = join((await unpack(t, '0.1.0')).state, 'copy');
	shell('newest=$(ls index-* | sort -V | tail -n 1); head -c 1000 $newest >index-999', copy);
	await unpackMirror(copy);
	t.is(readFileSync(join(copy, 'tree/contested'), 'utf8'), 'winner\n');
});

for (const release of Object.keys(RELEASES) as Release[])
	asRoot(`reads the mirror, the history and the journals of ${release}`, async t => {
		const {directory, state, brick} = await unpack(t, release);
		const stored = JSON.parse(readFileSync(join(directory, STORED_DATA_FILE), 'utf8')) as StoredData;
		await unpackMirror(join(state, 'copy'));
		const mirrored: string[] = [];
		for await (const {path} of readMirror(join(state, 'copy'), problem => t.fail(problem)))
			mirrored.push(path);
		t.is(mirrored.length, stored.tree.match(/^b'/gm)!.length);

		const {versions} = await importHistory(brick);
		const found = versions.map(({text, timeMs}) => `${hashContent(Buffer.from(text))} ${Math.ceil(timeMs)}`);
		for (const {version, time} of stored.versions.flat())
			t.true(found.includes(`${String(version)} ${Date.parse(String(time))}`), String(time));

		await using backing = openBacking({root: brick});
		const files = bindBackingCalls(backing, () => DEFAULT_TIMEOUT_MS);
		const counters = new Set<unknown>([undefined]);
		await readJournals(files, (_node, entries) => {
			for (const entry of entries) if (entry.kind === 'record') counters.add(entry.record.counter);
		});
		t.true(stored.log.every(({counter}) => counters.has(counter)));

		const findSecret = 'grep -rlF TOPSECRET . || true';
		t.not(shell(findSecret, brick), '');
		const purge = {kind: 'purge', path: assumeBytePath('gone'), timeMs: 2 ** 41} as const;
		await writeCheckpoint(files, timelines => applyPurges({...timelines, purges: [purge]}));
		t.is(shell(findSecret, brick), '');
	});
