/** What a node makes of the sets that its peers report. */
import test from 'ava';
import {givesWayTo, isDetached, otherFilesystem, setToFollow} from '../../../src/heal/knowledge.ts';
import {type NodeUuid} from '../../../src/membership/ids.ts';
import {type PeerAnswer} from '../../../src/membership/peer-answer.ts';
import {filesystemOf, FS, reportOf, setOf, uuidOf} from '../../support/sets.ts';

const OTHER = filesystemOf(2);
/** Peers 2, 3, … that report these filesystems. */
const peers = (...filesystems: ReadonlyArray<typeof FS>) => ({
	asked: true,
	acting: [],
	hints: [],
	detached: false,
	bricksDown: new Map(),
	members: filesystems.length,
	sets: filesystems.map((id, i) => ({
		node: uuidOf(i + 2),
		set: setOf(1, [i + 2], id),
		unused: false,
		healthy: true,
	})),
});

test('of two filesystems the one of more than half of all members goes on, and only that one', t => {
	t.is(otherFilesystem(peers(FS, FS), FS), undefined);
	const newcomer = otherFilesystem(peers(FS, FS, OTHER), FS);
	t.true(newcomer?.oursGoesOn);
	t.regex(newcomer?.reason.text ?? '', /f0000000-0000-4000-8000-000000000002 of h4 /);
	// What the newcomer sees of the same cluster.
	t.false(otherFilesystem(peers(FS, FS, FS), OTHER)?.oursGoesOn);
	t.false(otherFilesystem(peers(OTHER), FS)?.oursGoesOn, 'half is not enough');
	t.false(otherFilesystem({...peers(FS, OTHER), members: 4}, FS)?.oursGoesOn, 'who is silent counts');
	t.false(otherFilesystem({...peers(FS, FS, OTHER), members: undefined}, FS)?.oursGoesOn);
});

test('an unused filesystem gives way to a used one; of unused ones that with the smallest id stays', t => {
	const THIRD = filesystemOf(3);
	const unused = (...ids: ReadonlyArray<typeof FS>) =>
		peers(...ids).sets.map(each => ({...each, unused: true}));
	const followed = (sets: ReturnType<typeof peers>['sets'], own: typeof FS) =>
		givesWayTo(sets, own)?.filesystemId;
	t.is(followed(peers(OTHER, OTHER).sets, FS), OTHER);
	t.is(followed(peers(OTHER, FS).sets, FS), undefined, 'another node has it, too');
	t.is(followed([], FS), undefined);
	t.is(followed(unused(OTHER), FS), undefined);
	t.is(followed(unused(FS), OTHER), FS);
	t.is(followed(unused(OTHER, FS), THIRD), FS);
	t.is(followed([...unused(FS), ...peers(THIRD).sets], OTHER), THIRD, 'the used one, whatever its id');
	t.is(followed(peers(FS, OTHER).sets, THIRD), undefined, 'two are used');
});

test('a node without a filesystem follows the one that goes on, in whatever order its peers answer', t => {
	t.is(setToFollow(peers(OTHER, FS, FS, FS), undefined)?.filesystemId, FS);
	t.is(setToFollow(peers(FS, OTHER), undefined), undefined);
	t.is(setToFollow(peers(FS), undefined)?.filesystemId, FS);
	t.is(setToFollow(peers(), undefined), undefined);
	t.is(setToFollow(peers(OTHER, FS, FS), FS)?.filesystemId, FS);
});

test('a node is detached when no member that answers, and lists any, lists it', t => {
	const detached = (
		known: Readonly<Record<number, readonly number[]>>,
		own: Parameters<typeof isDetached>[1] = [],
	): boolean => {
		const answers = Object.entries(known).map(([n, others]): readonly [NodeUuid, PeerAnswer] => {
			const members = others.map(other => ({uuid: uuidOf(other), addresses: [], connected: true}));
			const report = reportOf(Number(n), null, {members});
			return [report.node.uuid, {kind: 'report', report, address: `h${n}`, elapsedMs: 1}];
		});
		return isDetached(uuidOf(1), own, new Map(answers));
	};
	t.true(detached({2: [3], 3: [2]}));
	t.false(detached({2: [3], 3: [1, 2]}));
	t.true(detached({2: [3], 3: []}));
	t.false(detached({2: [], 3: []}), 'all machines have just been switched on');
	t.true(detached({2: []}, [{uuid: uuidOf(2), addresses: [], connected: true, rejects: true}]));
	t.false(detached({}));
});
