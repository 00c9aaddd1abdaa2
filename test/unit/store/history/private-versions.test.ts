/** Which past versions the holder of a grant gets without `--read`. */
import test from 'ava';
import {HistoryQueries} from '../../../../src/cluster/api/history-queries.ts';
import {hashContent, type HistoryEvent, type InodeChange} from '../../../../src/store/history/events.ts';
import {at, createQuerySources, directory, entry, file} from '../../../support/history-events.ts';

const {signal} = new AbortController();

const withMode = (change: InodeChange, mode: number): InodeChange => ({
	...change,
	attributes: {...change.attributes!, mode: (change.attributes!.mode & ~0o777) | mode},
});
const chmod = (change: InodeChange, mode: number): InodeChange => ({
	...withMode(change, mode),
	content: undefined,
});

const collect = async <Row>(
	query: (context: Parameters<HistoryQueries['sendVersion']>[1]) => Promise<void>,
) => {
	const rows: Row[] = [];
	await query({signal, progress: () => undefined, line: text => void rows.push(JSON.parse(text) as Row)});
	return rows;
};

/** Returns whether each version of `d/f` is private, and whether the one at the time 6 is. */
const classify = async (...events: readonly HistoryEvent[][]): Promise<string> => {
	const queries = new HistoryQueries(
		createQuerySources([
			...at(2, 'a', directory('D'), entry('d', null, 'D')),
			...events.flat().map(each => ({...each, uid: 0})),
		]),
	);
	const request = {path: 'd/f', marksPrivate: true};
	const rows = await collect<{isPrivate: boolean}>(async context => queries.sendVersions(request, context));
	const past = await collect<{kind: string}>(async context =>
		queries.sendPastTree({...request, at: {timeMs: 6}}, context),
	);
	const name = (isPrivate: boolean): string => (isPrivate ? 'private' : 'public');
	return `${rows.map(({isPrivate}) => name(isPrivate)).join(' ')}; ${name(past.some(({kind}) => kind === 'private'))}`;
};

const CREATE = at(5, 'a', file('F', 'one'), entry('f', null, 'F', 'D'));
const replace = (timeMs: number, mode: number) =>
	at(timeMs, 'a', withMode(file('G', 'two'), mode), entry('f', 'F', 'G', 'D'));

test('a version is private if its file or its path has been private since', async t => {
	t.is(await classify(CREATE, replace(7, 0o644)), 'public public; public');
	t.is(
		await classify(CREATE, at(7, 'a', chmod(file('F', ''), 0o600)), replace(9, 0o644)),
		'private public; private',
	);
	t.is(await classify(CREATE, replace(7, 0o640)), 'private private; private');
	t.is(await classify(CREATE, at(7, 'a', chmod(directory('D'), 0o750))), 'private; private');
	const hide = at(
		7,
		'a',
		withMode(directory('S'), 0o700),
		entry('s', null, 'S'),
		entry('f', 'F', null, 'D'),
		entry('f', null, 'F', 'S'),
	);
	t.is(await classify(CREATE, hide), 'private; private');
});

test('opening a directory publishes only the versions that it has then', async t => {
	const [close, open] = [at(3, 'a', chmod(directory('D'), 0o700)), at(9, 'a', chmod(directory('D'), 0o755))];
	t.is(await classify(close, CREATE, replace(7, 0o644), open), 'private public; private');
});

test('a file that is created as private and then opened hides no earlier version', async t => {
	t.is(
		await classify(CREATE, replace(7, 0o600), at(8, 'a', chmod(file('G', ''), 0o644))),
		'public public; public',
	);
});

test('the right prefix of a private version gets the same answer as a wrong one', async t => {
	const queries = new HistoryQueries(
		createQuerySources(at(5, 'a', withMode(file('F', 'one'), 0o600), entry('f', null, 'F'))),
	);
	for (const version of [hashContent(Buffer.from('one')).slice(0, 4), '0000'])
		await t.throwsAsync(
			collect(async context =>
				queries.sendVersion({path: 'f', version, marksPrivate: true, isPublicOnly: true}, context),
			),
			{message: `version '${version}' is not in the history, or is private`},
		);
});
