/** Unit tests of the consistency checker (`npm run test:consistency`): it must reject ledgers with planted violations. */
import test from 'ava';
import {listShortfalls} from '../../../native-tests/checker/coverage.ts';
import {
	findPartialCommits,
	type FollowerState,
	listFollowerReads,
} from '../../../native-tests/checker/follower-states.ts';
import {type Ledgers, type Operation, parseLedger, type Tree} from '../../../native-tests/checker/ledger.ts';
import {checkRegisterReads, type Restart} from '../../../native-tests/checker/register-reads.ts';
import {RELEASE_KEYS} from '../../../native-tests/checker/registers.ts';
import {findViolations} from '../../../native-tests/checker/violations.ts';
import {CYCLE_MS} from '../../../native-tests/checker/workload.ts';

const LEDGERS: Readonly<Record<string, string>> = {
	h1: `? set h1 1
= set h1 1
= read h1 1
? append h1 1
= append h1 1
? make h1 1
= make h1 1
? claim 7 7
= claim 7 7
? set h1 2
! set h1 2 EROFS
? append h1 2
! append h1 2 EIO
? make h1 2
= make h1 2
? remove h1 1
= remove h1 1
? set h1 3
= set h1 3
? set h1 4
`,
	h2: `! read h1 0 ENOENT
= read h1 1
= read h1 3
? claim 7 7
! claim 7 7 EEXIST
? append h2 1
= appe`,
};
const TREE: Tree = {
	registers: {h1: '3'},
	claims: {'7': 'h1'},
	logs: {h1: '1\n2\n', h2: '1\n'},
	files: {'h1-2': '2'},
};

/** Gives all operations of a ledger the same times, which makes them concurrent. */
const addTimes = (ledger: string): string =>
	ledger.replaceAll(/^(\? \S+ \S+ \d+)$/gm, '$1 0').replaceAll(/^([=!] \S+ \S+ \d+)(?= E|$)/gm, '$1 0 0');

const checkLedgers = (ledgers: Readonly<Record<string, string>>, tree: Tree): readonly string[] =>
	findViolations(
		new Map(Object.entries(ledgers).map(([node, text]) => [node, parseLedger(addTimes(text))])),
		tree,
		[],
	);

/** Returns a ledger with reads of h1's register at an interval, followed by ENOENT without quorum. */
const buildReadsThenEnoent = (count: number, intervalUs: number): string =>
	Array.from({length: count}, (_, i) => `= read h1 3 ${i * intervalUs} ${i * intervalUs}\n`).join('') +
	'! offline-read h1 0 ENOENT\n';

test('accepts a valid ledger, whether or not unacknowledged operations took effect', t => {
	t.deepEqual(checkLedgers(LEDGERS, TREE), []);
	t.deepEqual(checkLedgers(LEDGERS, {...TREE, registers: {h1: '4'}, logs: {h1: '1\n', h2: ''}}), []);
	t.deepEqual(checkLedgers({...LEDGERS, h3: buildReadsThenEnoent(10, 1)}, TREE), []);
});

test('accepts failures that the node reports, and those that the client has caused', t => {
	const h3 = ['EIO degraded:server-down,calls-failing', 'EROFS refusing:no-quorum', 'EEXIST healthy:'];
	t.deepEqual(checkLedgers({...LEDGERS, h3: h3.map(end => `! stage h3 1 ${end}\n`).join('')}, TREE), []);
});

test('accepts ENOENT during a restart only if the mount was replaced', t => {
	const ledgers = new Map([['h3', parseLedger('! append h3 1 20 21 ENOENT\n')]]);
	const isReported = (toUs: number, hasRemounted: boolean): boolean =>
		findViolations(ledgers, TREE, [{node: 'h3', fromUs: 10, toUs, hasRemounted}]).some(text =>
			text.includes('got ENOENT'),
		);
	t.deepEqual([isReported(30, true), isReported(30, false), isReported(15, true)], [false, true, true]);
});

test('ignores the truncated last line of a ledger', t => {
	const last = (text: string): Operation | undefined => parseLedger(text).at(-1);
	t.is(last(LEDGERS['h2']!)?.result, 'unknown');
	t.deepEqual(last('? set h1 12 5\n= set h1 12 5 6'), {
		action: 'set',
		key: 'h1',
		number: 12,
		errno: 'none',
		result: 'unknown',
		invokedUs: 5,
		returnedUs: Infinity,
	});
});

const PLANTED: ReadonlyArray<readonly [string, Partial<Tree>, Readonly<Record<string, string>>, RegExp]> = [
	[
		'an acknowledged write is lost',
		{registers: {h1: '1'}},
		{},
		/register of h1 holds 1 .* acknowledged is 3/,
	],
	['a refused write took effect', {registers: {h1: '2'}}, {}, /register of h1 holds 2 \(refused\)/],
	[
		'a renamed file still has its old name',
		{registers: {h1: '3', h2: '1', 'h2.1.new': '1'}},
		{h2: '? set h2 1\n= set h2 1\n'},
		/register of h2 .* former name/,
	],
	['an acknowledged line is lost', {logs: {h1: '2\n', h2: '1\n'}}, {}, /line 1 of h1 is lost/],
	['a line is duplicated', {logs: {h1: '1\n1\n', h2: '1\n'}}, {}, /line 1 of h1 is there 2 times/],
	['a line was never written', {logs: {h1: '1\n9\n', h2: '1\n'}}, {}, /line 9, which was never written/],
	['a file is lost', {files: {}}, {}, /file 2 of h1 holds undefined/],
	['a removed file is resurrected', {files: {'h1-1': '1', 'h1-2': '2'}}, {}, /removed file 1 of h1 is back/],
	['an exclusive name is lost', {claims: {}}, {}, /name 7 of h1 is missing/],
	['an exclusive name has the wrong owner', {claims: {'7': 'h2'}}, {}, /name 7 is h2's, made by h1/],
	[
		'two nodes create the same exclusive name',
		{},
		{h2: '? claim 7 7\n= claim 7 7\n'},
		/h1 and h2 made the exclusive name 7/,
	],
	['a call fails on a healthy node', {}, {h3: '! stage h3 1 EROFS healthy:\n'}, /h3 got EROFS .* "healthy:"/],
	['a failed call has no reason', {}, {h3: '! stage h3 1 EIO refusing:\n'}, /h3 got EIO .* "refusing:"/],
	[
		'the reason of a failed call is another one',
		{},
		{h3: '! stage h3 1 ENOTCONN degraded:server-down\n'},
		/h3 got ENOTCONN .* "degraded:server-down"/,
	],
	['a refused write is read', {}, {h2: '= read h1 2\n'}, /h2 read 2 .* refused/],
	['a value that was never written is read', {}, {h2: '= read h1 8\n'}, /h2 read 8 .* never written/],
	[
		'a spurious ENOENT for a directory',
		{},
		{h3: '? append h3 1\n! append h3 1 ENOENT\n'},
		/h3 got ENOENT for append 1/,
	],
	[
		'a spurious ENOENT for a register',
		{},
		{h3: buildReadsThenEnoent(10, CYCLE_MS * 1000)},
		/h3 found no register of h1/,
	],
];
for (const [title, tree, ledgers, expected] of PLANTED) {
	test(`detects a violation: ${title}`, t => {
		const messages = checkLedgers({...LEDGERS, ...ledgers}, {...TREE, ...tree});
		t.true(
			messages.some(message => expected.test(message)),
			messages.join('\n'),
		);
	});
}

const parseNodeLines = (lines: readonly string[]): Ledgers =>
	new Map(
		['h1', 'h2', 'h3'].map(node => [
			node,
			lines.filter(line => line.startsWith(node)).flatMap(line => parseLedger(`${line.slice(3)}\n`)),
		]),
	);

/** The writes of h1's register, with their invocation and return times. The outcome of the third is unknown. */
const WRITES = ['= set h1 1 10 20', '= set h1 2 30 40', '! set h1 3 50 60 EIO', '= set h1 4 70 80'];
const RESTART: Restart = {node: 'h2', fromUs: 100, toUs: 110};

/** Title, ledger lines prefixed with their node, and the only expected violation. h2 restarts as in `RESTART`. */
const READ_CASES: ReadonlyArray<readonly [string, readonly string[], RegExp?]> = [
	['the old and then the new value during a write', ['h2 = read h1 1 31 32', 'h3 = read h1 2 33 34']],
	['an old value from a read that began before the acknowledgement', ['h2 = read h1 1 39 90']],
	['an old value from a read that began at the time of the acknowledgement', ['h2 = read h1 1 40 41']],
	[
		'an old value after the acknowledgement',
		['h2 = read h1 1 41 42'],
		/^not linearizable: h2 read 1 .* h1 wrote 2/,
	],
	['the new and the old value from overlapping reads', ['h2 = read h1 2 31 34', 'h3 = read h1 1 33 35']],
	[
		'the new and then the old value during a write',
		['h2 = read h1 2 31 32', 'h3 = read h1 1 33 34'],
		/^not linearizable: h3 read 1 .* h2 read 2/,
	],
	[
		'an old value of one register after a write to another',
		['h1 = set own-h1 9 21 22', 'h2 = read h1 1 23 24'],
	],
	[
		'an old value of a register in the root',
		['h1 = set root-h1 1 1 2', 'h1 = set root-h1 2 3 4', 'h2 = read root-h1 1 5 6'],
		/^not linearizable: h2 read 1 .* root-h1/,
	],
	['a value whose write began during the read', ['h2 = read h1 2 21 31']],
	['a value from the future', ['h2 = read h1 2 21 29'], /h2 read 2 .* only later/],
	['an unacknowledged value from the future', ['h2 = offline-read h1 3 41 42'], /h2 read 3 .* only later/],
	['ENOENT during the first write', ['h2 ! read h1 0 15 25 ENOENT']],
	[
		'ENOENT with quorum after the first write',
		['h2 ! read h1 0 21 22 ENOENT'],
		/^not linearizable: h2 read ENOENT/,
	],
	['an unacknowledged value that disappears', ['h2 = read h1 3 61 62', 'h2 = read h1 2 63 64']],
	['an unacknowledged value that appears late', ['h2 = read h1 4 81 82', 'h2 = read h1 3 83 84']],
	[
		'a value from before the last acknowledged one, after an unacknowledged one',
		['h2 = offline-read h1 3 61 62', 'h2 = offline-read h1 1 63 64'],
		/^not monotonic: h2 read 1 .* h2 read 3/,
	],
	['an old value without quorum', ['h3 = read h1 4 81 82', 'h2 = offline-read h1 1 83 84']],
	[
		'an old value during a write that another node saw without quorum',
		['h2 = offline-read h1 2 31 32', 'h3 = read h1 1 33 34'],
	],
	['an error without quorum', ['h2 = read h1 4 81 82', 'h2 ! offline-read h1 0 83 84 EROFS']],
	[
		'going back in time after losing quorum',
		['h2 = read h1 4 81 82', 'h2 = offline-read h1 2 83 84'],
		/^not monotonic: h2 read 2 .* h2 read 4/,
	],
	[
		'going back in time after regaining quorum',
		['h2 = offline-read h1 2 31 32', 'h2 = read h1 1 33 34'],
		/^not monotonic: h2 read 1/,
	],
	[
		'ENOENT without quorum after a value',
		['h2 = read h1 1 21 22', 'h2 ! offline-read h1 0 23 24 ENOENT'],
		/^not monotonic: h2 read ENOENT/,
	],
	[
		"a value older than the node's own write, without quorum",
		['h1 = offline-read h1 2 81 82'],
		/^not monotonic: h1 read 2 .* h1 wrote 4/,
	],
	['going back in time across a restart', ['h2 = read h1 4 81 82', 'h2 = offline-read h1 2 111 112']],
	[
		'going back in time in a read that a restart interrupted',
		['h2 = read h1 4 81 82', 'h2 = offline-read h1 2 99 112'],
	],
	[
		'going back in time after a read that overlapped a restart',
		['h2 = read h1 4 99 101', 'h2 = offline-read h1 2 111 112'],
	],
	[
		'going back in time after a restart',
		['h2 = read h1 4 111 112', 'h2 = offline-read h1 2 113 114'],
		/^not monotonic: h2 read 2/,
	],
	[
		"going back in time across another node's restart",
		['h3 = read h1 4 81 82', 'h3 = offline-read h1 2 111 112'],
		/^not monotonic: h3 read 2/,
	],
	['an old value with quorum after a restart', ['h2 = read h1 2 111 112'], /^not linearizable: h2 read 2/],
];
for (const [title, lines, expected] of READ_CASES) {
	test(`${expected === undefined ? 'accepts' : 'rejects'} ${title}`, t => {
		const ledgers = parseNodeLines([...WRITES.map(line => `h1 ${line}`), ...lines]);
		const messages = checkRegisterReads(ledgers, [RESTART]);
		t.is(messages.length, expected === undefined ? 0 : 1, messages.join('\n'));
		if (expected !== undefined) t.regex(messages[0]!, expected);
	});
}

/** The second and the third commit overlap, the fourth is refused, and the outcome of the fifth is unknown. */
const COMMITS = [
	'h1 = commit release 1 10 20',
	'h1 = commit release 2 30 40',
	'h3 = commit release 3 30 40',
	'h1 ! commit release 4 50 55 exit-6',
	'h1 ! commit release 5 60 65 exit-1',
];

/** Title, the reads of h2, the final value of each file, and the only expected violation. */
const COMMIT_CASES: ReadonlyArray<readonly [string, readonly string[], string, RegExp?]> = [
	['concurrent commits in any order', ['= read release-a 3 31 32', '= read release-b 2 33 34'], '222'],
	[
		'an old file after a new file of a commit',
		['= read release-a 2 31 32', '= read release-b 1 33 34'],
		'222',
		/^not atomic: h2 read 2 .*release-a.* before h2 read 1 .*release-b/,
	],
	[
		'a mixture of concurrent commits',
		['= read release-a 3 41 42', '= read release-b 2 43 44'],
		'222',
		/^not atomic/,
	],
	[
		'a missing file of the first commit',
		['= read release-a 1 11 12', '! read release-b 0 13 14 ENOENT'],
		'222',
		/^not atomic: .* read ENOENT/,
	],
	['a file of a refused commit', ['= read release-a 4 56 57'], '222', /was refused/],
	['a failed commit that takes effect late', ['= read release-a 2 70 71', '= read release-b 5 72 73'], '555'],
	['a failed commit that appears and disappears', ['= read release-a 5 70 71'], '222', /^not atomic/],
	[
		'an old commit or EROFS without quorum',
		['= offline-read release-a 1 41 42', '! offline-read release-b 0 43 44 EROFS'],
		'333',
	],
	[
		'a mixture of commits without quorum',
		['= offline-read release-a 2 41 42', '= offline-read release-b 1 43 44'],
		'222',
		/^not atomic/,
	],
	['a half-completed commit in the final tree', [], '522', /mixes the commits 5, 2/],
];
for (const [title, reads, [a, b, c], expected] of COMMIT_CASES) {
	test(`${expected === undefined ? 'accepts' : 'rejects'} ${title}`, t => {
		const ledgers = parseNodeLines([...COMMITS, ...reads.map(line => `h2 ${line}`)]);
		const registers = {'release-a': a!, 'release-b': b!, 'release-c': c!};
		const messages = findViolations(ledgers, {...TREE, registers, logs: {}}, []);
		t.is(messages.length, expected === undefined ? 0 : 1, messages.join('\n'));
		if (expected !== undefined) t.regex(messages[0]!, expected);
	});
}

test('keeps an interrupted commit if the restarted client begins with a read', t => {
	t.like(parseLedger('? commit release 5 10\n= read release-a 5 20 21\n'), [
		{action: 'commit', number: 5, result: 'unknown', returnedUs: Infinity},
		{action: 'read', result: 'done'},
	]);
});

/**
 * Checks a follower's states after h1 has written 1 and 2 to its register, and committed 5 and 6.
 * @param states The register and the three committed files of each, with `-` for a missing file.
 */
const checkFollower = (states: readonly string[], startedUs?: number): readonly string[] => {
	const keys = ['h1', ...RELEASE_KEYS];
	const seen = states.map((text, i): FollowerState => ({
		values: new Map(keys.map((key, k) => [key, text[k] === '-' ? undefined : text[k]])),
		seenUs: 100 + i,
		startedUs: i === 0 ? startedUs : undefined,
	}));
	const h1 = '= set h1 1 1 2\n= set h1 2 3 4\n= commit release 5 5 6\n= commit release 6 7 8\n';
	const ledgers = new Map([
		['h1', parseLedger(h1)],
		['f', listFollowerReads(seen)],
	]);
	const registers = Object.fromEntries(keys.map(key => [key, key === 'h1' ? '2' : '6']));
	const tree = {registers, claims: {}, logs: {}, files: {}};
	return [...findViolations(ledgers, tree, []), ...findPartialCommits('f', seen)];
};

test('accepts a follower that is behind, or skips states', t => {
	t.deepEqual(checkFollower(['----', '1---', '1555', '1555', '2666'], 0), []);
	t.deepEqual(checkFollower(['2666'], 50), []);
});

for (const [what, states, pattern, startedUs] of [
	['returns to an older value', ['2666', '1666'], /not monotonic: f read 1/],
	['loses a file', ['2666', '-666'], /not monotonic: f read ENOENT/],
	['returns to a commit that it has skipped', ['2666', '2555'], /not atomic: .*f read 5/],
	['shows a value that was never written', ['3666'], /f read 3 .* never written/],
	['shows a part of a commit', ['2655', '2666'], /f named a state that mixes the commits 6, 5/],
	['shows a part of the first commit', ['25--'], /mixes the commits 5, none/],
	['starts with an outdated state', ['1666'], /not linearizable: f read 1/, 50],
] as const)
	test(`rejects a follower that ${what}`, t => {
		t.regex(checkFollower(states, startedUs).join('\n'), pattern);
	});

test('a run is incomplete without enough writes, commits, reads from each source, effective faults and changes', t => {
	const enough = {
		acknowledgedWrites: 150,
		commits: 3,
		followedCommits: 2,
		readCounts: {mirror: 700, lease: 600, uncached: 600},
		faults: new Map([['power cut', 1]]),
		changes: 1,
		schedules: 1,
	};
	t.deepEqual(listShortfalls(enough, 60_000), []);
	t.is(listShortfalls(enough, 120_000).length, 4);
	const idle = {
		acknowledgedWrites: 0,
		commits: 0,
		followedCommits: 1,
		readCounts: {...enough.readCounts, mirror: 9},
		faults: new Map([['power cut', 0]]),
		changes: 0,
		schedules: 0,
	};
	t.deepEqual(listShortfalls(idle, 0), [
		'acknowledged writes: 0 of 150',
		'commits of several files: 0 of 3',
		'commits on each follower: 1 of 2',
		'reads from the source "mirror": 9 of 600',
		'percentage of reads from the mirror: 0 of 34',
		'schedules with moved and linked files: 0 of 1',
		'power cut: 0 of 1',
		'changes of the server set: 0 of 1',
	]);
});
