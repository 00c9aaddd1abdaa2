/** Unit tests of the history checker (`npm run test:history`): it must reject histories with planted violations. */
import test from 'ava';
import {type Operation, readHistory, type Tree} from './history.ts';
import {findViolations} from './violations.ts';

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

const checkLedgers = (ledgers: Readonly<Record<string, string>>, tree: Tree): readonly string[] =>
	findViolations(new Map(Object.entries(ledgers).map(([node, text]) => [node, readHistory(text)])), tree);

test('accepts a valid history, whether or not unacknowledged operations took effect', t => {
	t.deepEqual(checkLedgers(LEDGERS, TREE), []);
	t.deepEqual(checkLedgers(LEDGERS, {...TREE, registers: {h1: '4'}, logs: {h1: '1\n', h2: ''}}), []);
	t.deepEqual(checkLedgers({...LEDGERS, h3: '= read h1 3\n= copy h1 1\n= read h1 3\n'}, TREE), []);
});

test('ignores the truncated last line of a ledger', t => {
	const last = (text: string): Operation | undefined => readHistory(text).at(-1);
	t.is(last(LEDGERS['h2']!)?.result, 'unknown');
	t.deepEqual(last('? set h1 12\n= set h1 1'), {
		action: 'set',
		key: 'h1',
		number: 12,
		errno: 'none',
		result: 'unknown',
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
		{registers: {h1: '3', h2: '1', 'h2.new': '1'}},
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
	[
		'reads go back in time',
		{},
		{h2: '= read h1 3\n= read h1 1\n'},
		/h2 read 1 from the register of h1 after 3/,
	],
	[
		'a mirror read does not excuse a later stale read',
		{},
		{h2: '= read h1 3\n= copy h1 1\n= read h1 1\n'},
		/h2 read 1 .* after 3/,
	],
	['a refused write is read', {}, {h2: '= read h1 2\n'}, /h2 read 2 .* refused/],
	['a value that was never written is read', {}, {h2: '= read h1 8\n'}, /h2 read 8 .* never written/],
	[
		'a node does not read its own write',
		{},
		{h1: `${LEDGERS['h1']!}! set h1 4 EROFS\n= read h1 1\n`},
		/h1 read 1 .* after 3/,
	],
	[
		'a spurious ENOENT for a directory',
		{},
		{h3: '? append h3 1\n! append h3 1 ENOENT\n'},
		/h3 got ENOENT for append 1/,
	],
	[
		'a spurious ENOENT for a register',
		{},
		{h3: `${'= read h1 3\n'.repeat(10)}! read h1 0 ENOENT\n`},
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
