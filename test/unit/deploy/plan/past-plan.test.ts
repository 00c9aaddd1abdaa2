/** A restore fetches only the contents that it needs, and never relies on the history for the present. */
import {mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync, chmodSync} from 'node:fs';
import {tmpdir} from 'node:os';
import {join} from 'node:path';
import test, {type ExecutionContext} from 'ava';
import {HistoryQueries} from '../../../../src/cluster/api/history-queries.ts';
import {type PastTreeLine, type PlanHost} from '../../../../src/deploy/plan/host.ts';
import {planPastRestore} from '../../../../src/deploy/plan/past-plan.ts';
import {type InodeChange} from '../../../../src/store/history/events.ts';
import {DirectoryReader} from '../../../../src/store/tree/reader.ts';
import {at, createQuerySources, directory, entry, file} from '../../../support/history-events.ts';

const own = (change: InodeChange): InodeChange => ({
	...change,
	attributes: {...change.attributes!, uid: process.getuid!(), gid: process.getgid!()},
});

/** The history has `a` and `b`, and a change of `b` at the time 10. */
const setUp = (t: ExecutionContext) => {
	const root = mkdtempSync(join(tmpdir(), 'hekafs-past-plan-'));
	t.teardown(() => rmSync(root, {recursive: true}));
	chmodSync(root, 0o755);
	const write = (name: string, text: string): void => {
		writeFileSync(join(root, name), text);
		chmodSync(join(root, name), 0o644);
	};
	write('a', 'same');
	write('b', 'new');
	const queries = new HistoryQueries(
		createQuerySources([
			...at(4, 'a', own(directory('root'))),
			...at(
				5,
				'a',
				own(file('A', 'same')),
				entry('a', null, 'A'),
				own(file('B', 'old')),
				entry('b', null, 'B'),
			),
			...at(10, 'a', own(file('B', 'new'))),
		]),
	);
	const {signal} = new AbortController();
	const host: Pick<PlanHost, 'signal' | 'nameNode' | 'proveTree' | 'readPast'> = {
		signal,
		nameNode: String,
		proveTree: async () => Promise.resolve(new DirectoryReader(root)),
		readPast: async (request, onLine) =>
			queries.sendPastTree(request, {
				signal,
				progress: () => undefined,
				line: text => onLine(JSON.parse(text) as PastTreeLine),
			}),
	};
	return {root, write, plan: async () => planPastRestore(host as PlanHost, {path: '.', at: {timeMs: 9}})};
};

test('fetches no content of a file that is unchanged', async t => {
	using plan = await setUp(t).plan();
	t.deepEqual(
		plan.changes.map(({what, path}) => `${what} ${path}`),
		['replace b'],
	);
	t.deepEqual(readdirSync(plan.files.directory), ['b']);
	t.deepEqual([...plan.pastScan.keys()].sort(), ['', 'a', 'b']);
});

for (const [what, change] of Object.entries({
	rewritten: ({write}: ReturnType<typeof setUp>) => write('a', 'evil'),
	removed: ({root}: ReturnType<typeof setUp>) => rmSync(join(root, 'a')),
	'made private': ({root}: ReturnType<typeof setUp>) => chmodSync(join(root, 'a'), 0o600),
}))
	test(`restores a file that was ${what} after the history was read`, async t => {
		const tree = setUp(t);
		change(tree);
		using plan = await tree.plan();
		t.deepEqual(
			plan.changes.map(({path}) => path),
			['a', 'b'],
		);
		t.is(readFileSync(join(plan.files.directory, 'a'), 'utf8'), 'same');
	});
