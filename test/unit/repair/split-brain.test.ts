import {readFileSync, writeFileSync} from 'node:fs';
import test from 'ava';
import {
	type Blame,
	blameEachOther,
	type Choice,
	type Conflict,
	conflictsAmong,
	describeCopies,
	describeResolution,
	namesIn,
	parseBlame,
	preferSteps,
	resolve,
	type ServerCopy,
} from '../../../src/repair/split-brain.ts';
import {type VersionVector} from '../../../src/journal/vector.ts';
import {setOf, uuidOf} from '../../support/sets.ts';

const FILE = 0o100644;
const DIRECTORY = 0o040755;
const NOW = Date.parse('2026-03-01T12:00:00Z');
const set = setOf(3, [1, 2, 3]);

/** Creates the replica of server `n`, which blames the given servers with these counters. */
const copy = (
	n: number,
	blamed: readonly number[],
	parts: Partial<Blame>,
	over: Partial<ServerCopy> = {},
): ServerCopy => ({
	server: uuidOf(n),
	ino: 'a'.repeat(16),
	mode: FILE,
	mtimeMs: NOW,
	content: `content ${n}`,
	attributes: `attributes ${n}`,
	blames: new Map(blamed.map(other => [uuidOf(other), {data: 0, metadata: 0, entries: 0, ...parts}])),
	...over,
});
const choice = (over: Partial<Choice> = {}): Choice => ({
	policy: 'most',
	set,
	versionOf: () => undefined,
	...over,
});
const known =
	(versions: Readonly<Record<string, readonly (readonly [number, number])[]>>) =>
	({server}: ServerCopy): VersionVector | undefined => {
		const found = Object.entries(versions).find(([n]) => uuidOf(Number(n)) === server)?.[1];
		return found === undefined ? undefined : new Map(found.map(([n, counter]) => [uuidOf(n), counter]));
	};

test('parses three counters from a changelog, and zeros from anything else', t => {
	t.deepEqual(parseBlame('00000002000000010000000a'), {data: 2, metadata: 1, entries: 10});
	for (const text of [null, '', '00']) t.deepEqual(parseBlame(text), {data: 0, metadata: 0, entries: 0});
});

test('leaves a replica that is only blamed for GlusterFS to heal', t => {
	const copies = [copy(1, [3], {data: 2}), copy(2, [3], {data: 2}), copy(3, [], {})];
	t.false(blameEachOther(copies, 'data'));
	t.deepEqual(conflictsAmong(copies), []);
	t.false(blameEachOther([], 'data'));
});

test('finds split brain between replicas that blame each other, excluding an outdated one', t => {
	const copies = [copy(1, [2, 3], {data: 2}), copy(2, [1, 3], {data: 2}), copy(3, [], {})];
	const [conflict, ...more] = conflictsAmong(copies);
	t.deepEqual(more, []);
	t.is(conflict?.kind, 'data');
	t.deepEqual(
		conflict?.copies.map(({server}) => server),
		[uuidOf(1), uuidOf(2)],
	);
});

test('reports data and metadata conflicts separately', t => {
	const parts = {data: 1, metadata: 1};
	const kinds = conflictsAmong([copy(1, [2], parts), copy(2, [1], parts)]).map(({kind}) => kind);
	t.deepEqual(kinds, ['data', 'metadata']);
});

test('detects gfid and type conflicts', t => {
	const other = {ino: 'b'.repeat(16)};
	t.is(conflictsAmong([copy(1, [], {}), copy(2, [], {}, other)])[0]?.kind, 'gfid');
	t.is(conflictsAmong([copy(1, [], {}), copy(2, [], {}, {...other, mode: DIRECTORY})])[0]?.kind, 'type');
});

const CASES: ReadonlyArray<readonly [title: string, conflict: Conflict, choice: Choice]> = [
	[
		'the dominant version wins, although its mtime is older and fewer servers have it',
		{
			kind: 'data',
			copies: [
				copy(1, [], {}, {content: 'old', mtimeMs: NOW + 3_600_000}),
				copy(2, [], {}, {content: 'new'}),
				copy(3, [], {}, {content: 'old', mtimeMs: NOW + 3_600_000}),
			],
		},
		choice({
			policy: 'newest',
			versionOf: known({
				1: [[1, 5]],
				2: [
					[1, 5],
					[2, 9],
				],
				3: [[1, 5]],
			}),
		}),
	],
	[
		'concurrent versions: the majority wins',
		{
			kind: 'gfid',
			copies: [copy(1, [], {}, {ino: '1'}), copy(2, [], {}, {ino: '2'}), copy(3, [], {}, {ino: '2'})],
		},
		choice({versionOf: known({1: [[1, 5]], 2: [[2, 9]]})}),
	],
	[
		'one version is unknown and there is no majority: the first server in the set wins',
		{kind: 'data', copies: [copy(1, [], {}), copy(2, [], {})]},
		choice({versionOf: known({2: [[2, 9]]})}),
	],
	[
		'newest: wins by more than the clock tolerance',
		{kind: 'data', copies: [copy(1, [], {}), copy(2, [], {}, {mtimeMs: NOW + 11_000})]},
		choice({policy: 'newest'}),
	],
	[
		'newest: a difference within the clock tolerance is ignored',
		{kind: 'metadata', copies: [copy(1, [], {}), copy(2, [], {}, {mtimeMs: NOW + 9000})]},
		choice({policy: 'newest'}),
	],
	[
		'ask: nothing is done without the admin',
		{kind: 'data', copies: [copy(1, [], {}), copy(2, [], {})]},
		choice({policy: 'ask'}),
	],
	[
		'ask: the admin has chosen',
		{kind: 'type', copies: [copy(1, [], {}, {ino: '1'}), copy(2, [], {}, {ino: '2', mode: DIRECTORY})]},
		choice({policy: 'ask', wanted: uuidOf(2)}),
	],
	[
		"ask: a dominant version overrides the admin's choice",
		{kind: 'data', copies: [copy(1, [], {}), copy(2, [], {})]},
		choice({policy: 'ask', wanted: uuidOf(2), versionOf: known({1: [[1, 7]], 2: [[1, 6]]})}),
	],
	[
		'equal content: no replica loses',
		{kind: 'data', copies: [copy(1, [], {}, {content: 'same'}), copy(2, [], {}, {content: 'same'})]},
		choice({policy: 'ask'}),
	],
];

test('resolves conflicts as listed in test/golden/heal/split-brain.txt', t => {
	const text = CASES.map(([title, conflict, how]) => {
		const resolution = resolve(conflict, how);
		const said =
			resolution === undefined
				? 'waits for the admin'
				: describeResolution('a.conf', resolution, namesIn(set));
		return `${title}\n\t${said}\n`;
	}).join('\n');
	const golden = new URL('../../../../test/golden/heal/split-brain.txt', import.meta.url);
	if (process.env['UPDATE_GOLDEN'] === '1') writeFileSync(golden, text);
	t.is(text, readFileSync(golden, 'utf8'));
});

test('blames the losers before clearing their blame for the winner', t => {
	const copies = [
		copy(1, [2, 3], {data: 2, metadata: 4}),
		copy(2, [1], {data: 3, metadata: 5}),
		copy(3, [], {}),
	];
	t.deepEqual(preferSteps('data', copies[1]!, copies), [
		{on: uuidOf(2), blamed: uuidOf(3), part: 'data', count: 1},
		{on: uuidOf(1), blamed: uuidOf(2), part: 'data', count: 0},
	]);
});

test('falls back to the UUID for a server that has left the set', t => {
	t.is(namesIn(set)(uuidOf(1)), 'h1');
	t.is(namesIn(set)(uuidOf(9)), uuidOf(9));
});

test('quarantines each distinct replica of a losing file, since one may not be healed yet', t => {
	const loser = {ino: 'b'.repeat(16), attributes: 'same'};
	const copies = [
		copy(1, [], {}, {...loser, content: 'old'}),
		copy(2, [], {}, {...loser, content: 'new'}),
		copy(3, [], {}, {...loser, content: 'new'}),
		copy(4, [], {}),
	];
	const found = resolve({kind: 'gfid', copies}, choice({policy: 'ask', wanted: uuidOf(4)}));
	t.deepEqual(
		found?.losers.map(({content}) => content),
		['old', 'new'],
	);
});

test('reports an unreachable server as down, not as lacking the file', t => {
	t.regex(describeCopies([copy(1, [], {})], set, [uuidOf(1), uuidOf(2)]), /; h2 lacks it; h3 is down$/);
});
