/** Tests which filesystem and set a node follows, given its peers' reports. */
import test from 'ava';
import {
	type ClusterView,
	findFilesystemConflict,
	chooseSetToFollow,
	isSetInUse,
} from '../../../src/heal/cluster-view.ts';
import {type PeerAnswer} from '../../../src/membership/peer-answer.ts';
import {reasonFor} from '../../../src/membership/reasons.ts';
import {makePeerResponse, UNRESPONSIVE} from '../../support/observations.ts';
import {filesystemOf, FS, generationOf, NOW, setOf, uuidOf} from '../../support/sets.ts';

const OTHER = filesystemOf(2);
/** Builds a cluster view in which peers 2, 3, … report these filesystems. */
const peers = (...filesystems: ReadonlyArray<typeof FS>): ClusterView => ({
	polled: true,
	activeChanges: [],
	hints: [],
	bricksDown: new Map(),
	members: filesystems.length,
	sets: filesystems.map((id, i) => ({
		node: uuidOf(i + 2),
		set: setOf(1, [i + 2], id),
		healthy: true,
	})),
});

test('lets only the filesystem of a majority of all members prevail', t => {
	t.is(findFilesystemConflict(peers(FS, FS), FS), undefined);
	const newcomer = findFilesystemConflict(peers(FS, FS, OTHER), FS);
	t.true(newcomer?.hasMajority);
	t.regex(newcomer?.reason.text ?? '', /f0000000-0000-4000-8000-000000000002 is served by h4 /);
	// The same cluster, as the newcomer sees it.
	t.false(findFilesystemConflict(peers(FS, FS, FS), OTHER)?.hasMajority);
	t.false(findFilesystemConflict(peers(OTHER), FS)?.hasMajority, 'half is not enough');
	t.false(
		findFilesystemConflict({...peers(FS, OTHER), members: 4}, FS)?.hasMajority,
		'unreachable members count',
	);
	t.true(
		findFilesystemConflict({...peers(FS, OTHER), members: 4, joined: 3}, FS)?.hasMajority,
		'only members count',
	);
	t.false(findFilesystemConflict({...peers(FS, FS, OTHER), members: undefined}, FS)?.hasMajority);
});

test("follows the majority's filesystem on a new node, in any order of reports", t => {
	t.is(chooseSetToFollow(peers(OTHER, FS, FS, FS), undefined)?.filesystemId, FS);
	t.is(chooseSetToFollow(peers(FS, OTHER), undefined), undefined);
	t.is(chooseSetToFollow(peers(FS), undefined)?.filesystemId, FS);
	t.is(chooseSetToFollow(peers(), undefined), undefined);
	t.is(chooseSetToFollow(peers(OTHER, FS, FS), FS)?.filesystemId, FS);
});

test('lets a node start early only if servers that have its set mounted form a quorum with it', t => {
	const set = setOf(3, [1, 2, 3]);
	const mayStart = (self: number, ...answers: ReadonlyArray<readonly [number, PeerAnswer]>): boolean =>
		isSetInUse(set, uuidOf(self), new Map(answers.map(([n, answer]) => [uuidOf(n), answer])));
	const using = (n: number) => [n, makePeerResponse(n, set)] as const;
	t.true(mayStart(3, using(2)));
	t.false(mayStart(4, using(2)), 'a client is not part of the quorum');
	t.true(mayStart(4, using(1), using(2)));
	t.false(mayStart(3, using(4), [2, UNRESPONSIVE]));
	t.false(mayStart(3, [2, makePeerResponse(2, setOf(4, [1, 2]))]));
	const gate = {state: 'switching', generation: generationOf(0), since: NOW} as const;
	t.false(mayStart(3, [2, makePeerResponse(2, set, {gate})]), 'that server is starting too');
	const reasons = [reasonFor.recoveredElsewhere(setOf(9, [1]))];
	t.false(mayStart(3, [2, makePeerResponse(2, set, {reasons})]));
	t.false(isSetInUse(setOf(3, [1, 2]), uuidOf(1), new Map()), 'the first of two servers is a quorum alone');
});
