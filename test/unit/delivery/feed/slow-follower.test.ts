/** A deployment that waits for a follower on a slow link, in simulated time. */
import {mkdirSync, writeFileSync} from 'node:fs';
import {join} from 'node:path';
import test, {type ExecutionContext} from 'ava';
import {createHookReporter, type HookReport} from '../../../../src/delivery/rollout/hook-reports.ts';
import {FollowerHub} from '../../../../src/delivery/feed/follower-hub.ts';
import {type FeedHeader} from '../../../../src/delivery/feed/protocol.ts';
import {type NodeUuid} from '../../../../src/membership/ids.ts';
import {decodeItems} from '../../../../src/store/batch/format.ts';
import {collectContent, DirectoryReader, type TreeEntry} from '../../../../src/store/tree/reader.ts';
import {assumeBytePath} from '../../../../src/system/util/byte-path.ts';
import {TaskEvent, TaskRunner} from '../../../../src/system/util/tasks.ts';
import {sleep} from '../../../../src/system/util/wait.ts';
import {FakeClock} from '../../../support/fake-clock.ts';
import {makeScratch, toPaths} from '../../../support/follower-trees.ts';
import {createLocalSource} from '../../../support/local-source.ts';

const SELF = 'member' as NodeUuid;
const TIMEOUT_MS = 30_000;
/** It takes longer than all timeouts. */
const FILE_BYTES = 2_000_000;
const BYTES_PER_MS = 20;
const STEP_MS = 100;

interface Trouble {
	/** The follower stops reading after this many bytes. */
	readonly stallsAt?: number;
	/** Whether the file changes again during each transfer. */
	readonly isBusy?: boolean;
	/** How long the member needs before it can read the deployed file. */
	readonly memberDelayMs?: number;
}

const readWhole = async (reading: Promise<TreeEntry | null>): Promise<TreeEntry | null> => {
	const entry = await reading;
	return entry && {...entry, content: [await collectContent(entry)]};
};

/** Deploys a file to a follower whose hook fails. Returns the follower's results. */
const deploy = async (
	t: ExecutionContext,
	{stallsAt = Infinity, isBusy = false, memberDelayMs = 0}: Trouble,
): Promise<string[]> => {
	const [root, clock, ending] = [makeScratch(t), new FakeClock(), new AbortController()];
	const tasks = new TaskRunner(clock, () => undefined);
	t.teardown(async () => (ending.abort(), tasks.stop()));
	const grant = {id: 'g', name: 'g', read: toPaths('web'), deploy: [], review: [], owners: []};
	const context = {grant, machine: 'm', address: '', signal: ending.signal};
	const reader = new DirectoryReader(root);
	const reads = new Set<Promise<unknown>>();
	const track = async <T>(read: Promise<T>): Promise<T> => {
		reads.add(read);
		return read.finally(() => reads.delete(read));
	};
	const tree: Pick<DirectoryReader, 'list' | 'read'> = {
		list: async (...args) => track(reader.list(...args)),
		read: async (...args) => track(readWhole(reader.read(...args))),
	};
	let delayMs = 0;
	const source = createLocalSource({
		tasks,
		openTree: () => tree,
		async readJournals() {
			if (delayMs > 0) await sleep(clock, delayMs, ending.signal);
			delayMs = 0;
		},
	});
	const hub = new FollowerHub({
		self: SELF,
		source,
		mountpoint: '/etc/hekafs',
		tasks,
		listGrants: () => [grant],
	});
	let version = 0;
	const change = (): void => {
		writeFileSync(join(root, 'web/large'), Buffer.alloc(FILE_BYTES, ++version));
		source.mark(assumeBytePath('web/large'), false);
	};
	mkdirSync(join(root, 'web'));
	async function* readSlowly(): AsyncGenerator<Buffer> {
		let bytes = 0;
		for await (const chunk of hub.stream({instance: 'i', release: null}, context)) {
			await sleep(clock, (bytes += chunk.length) > stallsAt ? 1e9 : chunk.length / BYTES_PER_MS);
			yield chunk;
		}
	}
	const connected = Promise.withResolvers<null>();
	const follow = async (): Promise<void> => {
		for await (const item of decodeItems(readSlowly(), {entries: 10, bytes: 2 * FILE_BYTES})) {
			if (item.type === 'file' && isBusy) change();
			if (item.type === 'end') connected.resolve(null);
			if (item.type !== 'begin') continue;
			const {release, questions = []} = item.header as FeedHeader;
			const answer = {isComplete: true, results: [{hook: 'reload', problem: 'exit code 1'}]};
			const answers = questions.map(({id}) => ({id, answer}));
			if (answers.length > 0)
				hub.addReport({instance: 'i', release, problem: null, hooks: [], answers}, context);
		}
	};
	const results: string[] = [];
	const run = async (): Promise<void> => {
		await connected.promise;
		delayMs = memberDelayMs;
		change();
		const hooks = {
			getResults: () => ({isComplete: true, results: []}),
			getTurn: () => null,
			listVanished: () => [],
			commits: {completed: new TaskEvent()},
		};
		const followers = {list: hub.list.bind(hub), hasExpired: () => false, mayBeFailingOver: () => false};
		const line = (text: string): void => {
			const {node, result} = JSON.parse(text) as HookReport;
			if (node !== SELF) results.push(result);
		};
		await createHookReporter(SELF, () => [], {sendOnce: () => t.fail()}, hooks, clock, followers).awaitHooks(
			{path: assumeBytePath('web'), timeoutMs: TIMEOUT_MS, failsFast: false},
			{line, signal: ending.signal},
		);
	};
	const running = Promise.race([follow(), run()]);
	// Reading the disk takes no simulated time.
	for (let ms = 0; results.length === 0 && ms < (4 * FILE_BYTES) / BYTES_PER_MS; ms += STEP_MS) {
		await Promise.all(reads);
		await clock.advance(STEP_MS);
	}
	await clock.settled(running, STEP_MS);
	return results;
};

test('a deployment waits for a follower whose transfer makes progress, and reports its hook', async t => {
	t.deepEqual(await deploy(t, {}), ['failed']);
});

test('a deployment does not wait for the later changes that a slow follower receives', async t => {
	t.deepEqual(await deploy(t, {isBusy: true}), ['failed']);
});

test('a follower is not down while its member is slow to read the release', async t => {
	t.deepEqual(await deploy(t, {memberDelayMs: 20_000}), ['failed']);
});

test('a follower whose transfer stalls is down', async t => {
	t.deepEqual(await deploy(t, {stallsAt: FILE_BYTES / 2}), ['down']);
});
