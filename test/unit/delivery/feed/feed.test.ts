/** The way from a member's tree to a follower's disk, without the network. */
import {setMaxListeners} from 'node:events';
import * as fs from 'node:fs';
import {join} from 'node:path';
import {setImmediate as nextTurn} from 'node:timers/promises';
import test, {type ExecutionContext} from 'ava';
import * as fc from 'fast-check';
import {NO_FOLLOWERS} from '../../../../src/delivery/rollout/hook-reports.ts';
import {createMemberQueries} from '../../../../src/cluster/member-queries.ts';
import {restrictByRoot} from '../../../../src/delivery/feed/feed-state.ts';
import {FollowerHub, FOLLOWERS_PER_GRANT_MAX} from '../../../../src/delivery/feed/follower-hub.ts';
import {type FeedHeader} from '../../../../src/delivery/feed/protocol.ts';
import {LocalCopy} from '../../../../src/follower/local-copy.ts';
import {LocalTree} from '../../../../src/follower/local-tree.ts';
import {MAX_KEYRING_BYTES} from '../../../../src/membership/keyring.ts';
import {type NodeUuid} from '../../../../src/membership/ids.ts';
import {decodeItems} from '../../../../src/store/batch/format.ts';
import {type JournalRecord} from '../../../../src/store/journal/format.ts';
import {DirectoryReader, type TreeEntry} from '../../../../src/store/tree/reader.ts';
import {type WatchedTree} from '../../../../src/store/watch/watched-tree.ts';
import {systemClock} from '../../../../src/system/util/coalescing-clock.ts';
import {TaskRunner} from '../../../../src/system/util/tasks.ts';
import {
	arbitraryTree,
	diffTrees,
	makeScratch,
	readTree,
	toPaths,
	type TreeText,
	writeEntry,
} from '../../../support/follower-trees.ts';
import {NODE_A, REPORT} from '../../../support/http-node.ts';
import {createLocalSource} from '../../../support/local-source.ts';

const makeContext = (read: readonly string[], signal: AbortSignal, machine: string) => {
	const grant = {id: read.join(), name: 'g', read: toPaths(...read), deploy: [], review: [], owners: []};
	return {grant, machine, address: '', signal};
};

/** A member whose tree is a local directory. Its journal delivers records when a feed asks, as the real one does. */
class Member {
	readonly root: string;
	readonly source: WatchedTree;
	readonly hub: FollowerHub;
	readonly tasks = new TaskRunner(systemClock, () => undefined);
	readonly journal: JournalRecord[] = [];
	isBarred = false;
	reads = 0;
	/** Runs before each access to the tree. */
	beforeRead = (): void => undefined;
	wrapRead = async (_path: string, read: () => Promise<TreeEntry | null>): Promise<TreeEntry | null> =>
		read();

	readonly privateReads: string[] = [];

	constructor(root: string) {
		this.root = root;
		fs.chmodSync(root, 0o755);
		const reader = new DirectoryReader(root);
		const access = async <T>(read: () => Promise<T>): Promise<T> => {
			this.reads++;
			this.beforeRead();
			return read();
		};
		this.source = createLocalSource({
			tasks: this.tasks,
			openTree: () => ({
				list: async (...args) => access(async () => reader.list(...args)),
				read: async (...args) => access(async () => this.wrapRead(args[0], async () => reader.read(...args))),
			}),
			readJournals: () => this.deliver(),
			barriers: {
				wait: async () => {
					while (this.isBarred) await access(nextTurn);
				},
				isBarred: async () => {
					this.deliver();
					return Promise.resolve(this.isBarred);
				},
			},
		});
		this.hub = new FollowerHub({
			self: 'member' as NodeUuid,
			source: this.source,
			mountpoint: '/etc/hekafs',
			tasks: this.tasks,
			listGrants: () => [{id: 'web', name: 'g', read: []}],
			recordRead: async ({grant}) => Promise.resolve(void this.privateReads.push(...grant.read)),
		});
	}

	deliver(): void {
		this.source.addRecords(NODE_A, this.journal.splice(0));
	}

	record(path: string, more: object = {}): void {
		this.journal.push({
			operation: 'write',
			path: Buffer.from(path, 'latin1'),
			to: null,
			errno: 0,
			...more,
		} as unknown as JournalRecord);
	}

	write(files: TreeText): void {
		for (const entry of diffTrees({}, files)) writeEntry(this.root, entry);
		for (const path of Object.keys(files)) this.record(path);
		this.deliver();
	}

	/** Opens a stream, which ends with the signal. */
	stream(
		read: readonly string[],
		signal: AbortSignal,
		release: string | null = null,
		machine = 'm',
	): AsyncGenerator<Buffer> {
		return this.hub.stream({instance: 'i', release}, makeContext(read, signal, machine));
	}
}

const startMember = (t: ExecutionContext, files: TreeText = {}) => {
	const [member, ending] = [new Member(makeScratch(t)), new AbortController()];
	t.teardown(async () => (ending.abort(), member.tasks.stop()));
	setMaxListeners(0, ending.signal);
	member.write(files);
	return {member, signal: ending.signal};
};

const LIMITS = {entries: 1000, bytes: 1e7};

/** Follows into a new directory. Each `next` stores one batch. */
const follow = (t: ExecutionContext, member: Member, read: readonly string[], signal: AbortSignal) => {
	const directory = makeScratch(t);
	const tree = new LocalTree(directory);
	const copy = new LocalCopy(tree, member.tasks);
	t.teardown(async () => {
		await member.tasks.stop();
		copy.close();
		tree[Symbol.dispose]();
	});
	tree.configure(toPaths(...read));
	const batches = copy.receive(decodeItems(member.stream(read, signal), LIMITS), toPaths(...read));
	/** Skips the heartbeats. */
	const next = async (): Promise<FeedHeader> => {
		for (const before = copy.version; ;) {
			const header = (await batches.next()).value as FeedHeader;
			if (copy.version !== before || header.questions!.length > 0) return header;
		}
	};
	return {directory, next};
};

test('a follower has only whole transactions, whenever their steps fall into the readings', async t => {
	const tops = ['db', 'web'];
	const property = fc.property(
		fc.array(arbitraryTree(tops), {minLength: 3, maxLength: 5}),
		fc.iterator(fc.nat(3)),
		async (trees, pace) => {
			const {member, signal} = startMember(t);
			const states = [...trees, {web: 'directory 755', 'web/end': 'file 644 x'}];
			function* commitAll(): Generator<void> {
				for (const [i, after] of states.entries()) {
					const entries = diffTrees(states[i - 1] ?? {}, after);
					member.isBarred = true;
					for (const entry of entries) {
						writeEntry(member.root, entry);
						yield;
					}
					for (const {path} of entries) member.record(path, {transaction: {id: String(i)}});
					member.isBarred = false;
					yield;
				}
			}
			const steps = commitAll();
			member.beforeRead = () => {
				for (let n = pace.next().value as number; n > 0; n--) steps.next();
			};
			// Also while the feed is idle.
			const driver = setInterval(() => {
				steps.next();
				member.deliver();
			}, 5);
			t.teardown(() => clearInterval(driver));
			const {directory, next} = follow(t, member, tops, signal);
			const committed = [{}, ...states];
			for (let at = 0; at < states.length;) {
				await next();
				const seen = readTree(directory, tops);
				at = committed.findIndex((state, i) => i >= at && diffTrees(state, seen).length === 0);
				if (at < 0) throw new Error(`no committed state, or an older one: ${JSON.stringify(seen)}`);
			}
			clearInterval(driver);
			await member.tasks.stop();
		},
	);
	await t.notThrowsAsync(fc.assert(property, {seed: 1, numRuns: 25}));
});

test('the first state of a follower that joins a running feed has the changes whose records are still unread', async t => {
	const {member, signal} = startMember(t, {web: 'directory 755', 'web/a': 'file 644 old'});
	await follow(t, member, ['web'], signal).next();
	fs.writeFileSync(join(member.root, 'web/a'), 'new');
	member.record('web/a');
	const {directory, next} = follow(t, member, ['web'], signal);
	await next();
	t.is(fs.readFileSync(join(directory, 'web/a'), 'utf8'), 'new');
});

test('the bytes of a feed do not depend on anything outside its directories', async t => {
	const readFirst = async (prepare: (member: Member) => void): Promise<Buffer> => {
		const {member, signal} = startMember(t, {
			t: 'directory 755',
			't/web': 'directory 755',
			't/web/a': 'file 644 x',
		});
		prepare(member);
		fs.utimesSync(join(member.root, 't/web/a'), 1, 1);
		return (await member.stream(['t/web', 't/missing/sub', 't/absent'], signal).next()).value as Buffer;
	};
	const other = await readFirst(member => {
		member.write({
			't/db': 'directory 755',
			't/db/sub': 'directory 755',
			't/db/sub/key': 'file 644 secret',
			't/website': 'file 644 x',
		});
		member.write({'t/missing': 'symlink 777 db', 't/absent': 'symlink 777 db'});
		fs.linkSync(join(member.root, 't/web/a'), join(member.root, 't/db/a'));
	});
	t.deepEqual(other, await readFirst(() => undefined));
});

test('a stream is recorded as a private read only if it has a file that not every user can read', async t => {
	const {member, signal} = startMember(t, {
		open: 'directory 755',
		'open/a': 'file 644 1',
		'open/empty': 'directory 700',
		file: 'directory 755',
		'file/a': 'file 640 1',
		closed: 'directory 750',
		'closed/a': 'file 644 1',
	});
	for (const path of ['open', 'file', 'closed']) await member.stream([path], signal).next();
	t.deepEqual(member.privateReads, ['file', 'closed']);
});

test('the directories above a granted one protect the copy as they do the original', async t => {
	const {member, signal} = startMember(t, {
		t: 'directory 711',
		't/u': 'directory 700',
		't/u/web': 'directory 755',
	});
	const {directory, next} = follow(t, member, ['t/u/web'], signal);
	const readModes = async (): Promise<string[]> => {
		await next();
		return Object.values(readTree(directory, ['t'])).map(text => text.split(' ')[1]!);
	};
	t.deepEqual(await readModes(), ['711', '700', '755']);
	member.write({'t/u': 'directory 750'});
	t.deepEqual(await readModes(), ['711', '750', '755']);
	fs.chmodSync(member.root, 0o750);
	member.record('');
	member.deliver();
	t.deepEqual(await readModes(), ['710', '750', '755']);
	// Another node has narrowed the directory, and its record is late.
	fs.chmodSync(join(member.root, 't/u'), 0o700);
	member.write({'t/u/web/key': 'file 644 secret'});
	t.deepEqual(await readModes(), ['710', '700', '755', '644']);
});

test('a top-level directory of a follower admits nobody whom the root of the mount refuses', t => {
	const id = fc.nat(2);
	const access = fc.record({mode: fc.nat(0o777), uid: id, gid: id});
	type Access = Parameters<typeof restrictByRoot>[0];
	const property = fc.property(
		access,
		access,
		fc.integer({min: 1, max: 3}),
		fc.subarray([0, 1, 2]),
		(top, root, user, groups) => {
			// An owner can change the mode.
			const getRights = ({mode, uid, gid}: Access): number =>
				uid === user ? 7 : (mode >> (groups.includes(gid) ? 3 : 0)) & 7;
			const original = (getRights(root) & 1) * getRights(top);
			return (getRights(restrictByRoot(top, root)) & ~original) === 0;
		},
	);
	t.notThrows(() => fc.assert(property, {seed: 1, numRuns: 5000}));
	const [top, root] = [
		{mode: 0o755, uid: 0, gid: 0},
		{mode: 0o750, uid: 0, gid: 9},
	];
	t.deepEqual(restrictByRoot(top, root), root);
});

test('a feed follows a write through another link, and a directory that moves in', async t => {
	const {member, signal} = startMember(t, {
		web: 'directory 755',
		'web/a': 'file 644 1',
		db: 'directory 755',
		'db/b': 'file 644 2',
	});
	const at = (path: string): string => join(member.root, path);
	fs.linkSync(at('web/a'), at('other'));
	const {directory, next} = follow(t, member, ['web'], signal);
	await next();
	fs.writeFileSync(at('other'), '3');
	member.record('other', {inodes: [fs.statSync(at('other')).ino.toString(16).padStart(16, '0'), null, null]});
	fs.renameSync(at('db'), at('web/db'));
	member.record('db', {operation: 'rename', to: Buffer.from('web/db')});
	member.write({'web/link': 'symlink 777 /etc/hekafs/web/db/b'});
	await next();
	t.deepEqual(readTree(directory, ['web']), {
		...readTree(member.root, ['web']),
		'web/link': 'symlink 777 db/b',
	});
});

test('a file that is replaced during several readings in a row ends no stream, and is never cut short', async t => {
	const {member, signal} = startMember(t, {web: 'directory 755'});
	const [busy, size] = [join(member.root, 'web/busy'), 1.5 * 2 ** 20];
	const replace = (): void => {
		fs.writeFileSync(`${member.root}/new`, Buffer.alloc(size));
		fs.renameSync(`${member.root}/new`, busy);
	};
	replace();
	// The first readings do not find the name, and the next ones lose the file after its first chunk.
	let readings = 0;
	member.wrapRead = async (path, read) => {
		if (path !== 'web/busy' || ++readings > 8) return read();
		const entry = readings <= 4 ? null : await read();
		replace();
		return entry;
	};
	const {directory, next} = follow(t, member, ['web'], signal);
	await next();
	t.is(fs.statSync(join(directory, 'web/busy')).size, size);
});

test('a touch reaches a follower, and leaves its release', async t => {
	const {member, signal} = startMember(t, {web: 'directory 755', 'web/a': 'file 644 x'});
	fs.utimesSync(join(member.root, 'web/a'), 1000, 1000);
	const {directory, next} = follow(t, member, ['web'], signal);
	const {release} = await next();
	fs.utimesSync(join(member.root, 'web/a'), 2000, 2000);
	member.record('web/a');
	member.deliver();
	t.like(await next(), {release, isFull: false});
	t.is(fs.statSync(join(directory, 'web/a')).mtimeMs, 2_000_000);
});

test('more followers cause no more reading or encoding, and one that returns gets only the changes', async t => {
	const {member, signal} = startMember(t, {
		web: 'directory 755',
		'web/large': `file 644 ${'x'.repeat(10_000)}`,
	});
	const measure = async (count: number) => {
		const streams = Array.from({length: count}, (_, i) =>
			member.stream(['web'], signal, null, `m${count}-${i}`),
		);
		const nextBatch = async (stream: AsyncGenerator<Buffer>): Promise<Buffer> => {
			const chunk = (await stream.next()).value as Buffer;
			return chunk.includes('isFull') ? chunk : nextBatch(stream);
		};
		const [first] = await Promise.all(streams.map(nextBatch));
		const before = member.reads;
		member.write({'web/small': `file 644 ${count}`});
		const batches = new Set(await Promise.all(streams.map(nextBatch)));
		return {first: first!, reads: member.reads - before, batches};
	};
	const [one, many] = [await measure(1), await measure(200)];
	t.deepEqual([many.reads, many.batches.size], [one.reads, 1]);
	const {header} = (await decodeItems([one.first], LIMITS).next()).value as {header: FeedHeader};
	t.true(((await member.stream(['web'], signal, header.version).next()).value as Buffer).length < 500);
});

test('a follower is asked about a transaction only if that has changed its directories, and after it has the files', async t => {
	const {member, signal} = startMember(t, {web: 'directory 755', db: 'directory 755'});
	const {directory, next} = follow(t, member, ['web'], signal);
	await next();
	const commit = async (id: string, ...paths: string[]) => {
		for (const path of paths) {
			fs.writeFileSync(join(member.root, path), id);
			member.record(path, {transaction: {id}});
		}
		return member.hub.list({id, kind: 'transaction', path: ''});
	};
	t.deepEqual(await commit('first', 'db/a'), []);
	t.like(await commit('second', 'db/a', 'web/a'), [{name: 'g@m', goneMs: null}]);
	t.is((await next()).questions, undefined);
	t.is(fs.readFileSync(join(directory, 'web/a'), 'utf8'), 'second');
	const {questions} = await next();
	t.like(questions, [{path: 'web/a'}]);
	t.not(questions![0]!.id, 'second');
});

test('a follower has the deployments of the release that it reports, also beside later plain writes', async t => {
	const {member, signal} = startMember(t, {web: 'directory 755', 'web/a': 'file 644 1'});
	const {next} = follow(t, member, ['web'], signal);
	const report = async (release: string) => {
		member.hub.addReport(
			{instance: 'i', release, problem: null, hooks: [], answers: []},
			makeContext(['web'], signal, 'm'),
		);
		return (await member.hub.list())[0];
	};
	const first = (await next()).release;
	member.write({'web/a': 'file 644 2'});
	t.like(await report(first), {isCurrent: false, hasDeployments: true});
	const second = (await next()).release;
	fs.writeFileSync(join(member.root, 'web/a'), 'deployed');
	member.record('web/a', {transaction: {id: 'd'}});
	member.deliver();
	t.like(await report(second), {isCurrent: false, hasDeployments: false}, 'before the member has read it');
	t.like(await report((await next()).release), {isCurrent: true, hasDeployments: true});
	t.like(await report(second), {hasDeployments: false});
});

test('a deployment waits for a follower that has yet to report its hooks', async t => {
	const {member, signal} = startMember(t, {web: 'directory 755'});
	const followers = {...NO_FOLLOWERS, list: async () => member.hub.list()};
	const queries = createMemberQueries(
		() => ({...REPORT, plugins: null, members: []}),
		() => [],
		{sendOnce: () => t.fail()},
		followers,
	);
	const answers: string[] = [];
	const ask = async () => queries.hasHooks({line: (text: string) => answers.push(text)} as never);
	await member.stream(['web'], signal).next();
	await ask();
	const report = {instance: 'i', release: null, problem: null, hooks: [], answers: []};
	member.hub.addReport(report, makeContext(['web'], signal, 'm'));
	await ask();
	t.deepEqual(answers, ['true', 'false']);
});

test('the followers of one grant, and their reports, leave room for those of other grants', async t => {
	const {member, signal} = startMember(t, {web: 'directory 755', db: 'directory 755'});
	const connect = (top: string, i: number) => member.stream([top], signal, null, `m${i}`);
	const hooks = Array.from({length: 64}, () => ({name: 'h'.repeat(500), state: 'ready' as const}));
	const request = {instance: 'i', release: null, problem: null, hooks, answers: []};
	const report = (top: string, i: number): void =>
		member.hub.addReport(request, makeContext([top], signal, `m${i}`));
	const streams = Array.from({length: FOLLOWERS_PER_GRANT_MAX}, (_, i) => connect('web', i));
	await Promise.all(streams.map(async stream => stream.next()));
	await t.throwsAsync(connect('web', -1).next(), {message: /too many followers/});
	t.throws(() => streams.map((_, i) => report('web', i)), {message: /too large/});
	report('web', 0);
	await streams.pop()!.return(undefined);
	await connect('web', -1).next();
	await connect('db', 0).next();
	report('db', 0);
	const listed = await member.hub.list();
	t.is(listed.length, FOLLOWERS_PER_GRANT_MAX + 1);
	t.true(JSON.stringify(listed).length < MAX_KEYRING_BYTES / 4);
});
