import test from 'ava';
import {parseHealList, parseHealSummary} from '../../../src/gluster/self-heal.ts';

const connected = (
	name: string,
	total: number,
	pending: number,
	splitBrain: number,
	healing: number,
): string =>
	`Brick ${name}
Status: Connected
Total Number of entries: ${total}
Number of entries in heal pending: ${pending}
Number of entries in split-brain: ${splitBrain}
Number of entries possibly healing: ${healing}

`;
const GONE = `Brick h2:conf-a
Status: Transport endpoint is not connected
Total Number of entries: -
Number of entries in heal pending: -
Number of entries in split-brain: -
Number of entries possibly healing: -

`;

test('parses a summary without pending heals', t => {
	t.deepEqual(parseHealSummary(connected('h1:conf-a', 0, 0, 0, 0)), {
		bricks: [{name: 'h1:conf-a', connected: true, pending: 0, splitBrain: 0}],
		pending: 0,
		splitBrain: 0,
	});
});

test('counts running heals as pending, split brain separately, and nothing for a disconnected brick', t => {
	t.deepEqual(
		parseHealSummary(connected('h1:conf-a', 7, 4, 1, 2) + GONE + connected('h3:conf-a', 5, 5, 0, 0)),
		{
			bricks: [
				{name: 'h1:conf-a', connected: true, pending: 6, splitBrain: 1},
				{name: 'h2:conf-a', connected: false, pending: null, splitBrain: null},
				{name: 'h3:conf-a', connected: true, pending: 5, splitBrain: 0},
			],
			pending: 6,
			splitBrain: 1,
		},
	);
});

test('returns null counts if no brick is connected', t => {
	const counts = parseHealSummary(GONE);
	t.is(counts?.pending, null);
	t.is(counts?.splitBrain, null);
});

test('rejects output that is not a summary', t => {
	t.is(parseHealSummary(''), undefined);
	t.is(parseHealSummary('x: Not able to fetch volfile from glusterd\n'), undefined);
	t.is(parseHealSummary('Volume x does not exist\n'), undefined);
});

test('lists each unhealed path once, without its status suffix', t => {
	const text = `Brick h1:conf-a
/ - Is in split-brain
/data - Is in split-brain
/a name - Possibly undergoing heal
/gfid${' '}
<gfid:0b6a1c1e-0000-4000-8000-000000000000> 
Status: Connected
Number of entries: 5

Brick h2:conf-a
<gfid:0b6a1c1e-0000-4000-8000-000000000000>/below - Is in split-brain
/data - Is in split-brain
/caf\u00c3\u00a9 
Status: Transport endpoint is not connected
Number of entries: -
`;
	const gfid = '0b6a1c1e-0000-4000-8000-000000000000';
	t.deepEqual(parseHealList(text), [
		...['', 'data', 'a name', 'gfid'].map(path => ({path})),
		{gfid, path: ''},
		{gfid, path: 'below'},
		{path: 'caf\u00c3\u00a9'},
	]);
});
