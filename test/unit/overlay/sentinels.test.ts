/** The table of virtual files. */
import test from 'ava';
import {type GateState} from '../../../src/membership/gate.ts';
import {type Generation} from '../../../src/membership/ids.ts';
import {FIRST_NODEID} from '../../../src/overlay/tables/inode-layout.ts';
import {
	isVirtualInode,
	SENTINELS,
	sentinelIndex,
	findSentinelNodeid,
	sentinelNodeidAt,
	type SentinelRow,
	virtualIno,
} from '../../../src/overlay/virtual/sentinels.ts';

test('gives sentinels unique reserved node IDs that map back to their names', t => {
	const inos = new Set<bigint>();
	for (const [index, {name}] of SENTINELS.entries()) {
		const nodeid = findSentinelNodeid(Buffer.from(name))!;
		t.is(sentinelIndex(nodeid), index);
		t.is(sentinelNodeidAt(index), nodeid);
		t.true(isVirtualInode(nodeid) && nodeid < FIRST_NODEID);
		inos.add(virtualIno(nodeid));
	}
	t.is(inos.size, SENTINELS.length);
	t.is(findSentinelNodeid(Buffer.from('other')), undefined);
	t.false(isVirtualInode(1) || isVirtualInode(FIRST_NODEID));
});

test('shows the sentinels that match the state of the gate', t => {
	const rows: readonly SentinelRow[] = SENTINELS;
	const existing = (state: GateState, degraded: boolean): string =>
		rows
			.filter(row => row.exists({state, degraded, unhealed: degraded, generation: 1 as Generation, epoch: 1}))
			.map(({name}) => name)
			.filter(name => ['healthy', 'writable', 'degraded'].includes(name))
			.join(' ');
	t.is(existing('open', false), 'healthy writable');
	t.is(existing('open', true), 'writable degraded');
	for (const state of ['refusing', 'switching'] as const)
		for (const degraded of [true, false]) t.is(existing(state, degraded), '');
});
