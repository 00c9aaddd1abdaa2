/** What a node makes of the sets that its peers report. */
import test from 'ava';
import {otherFilesystem, setToFollow} from '../../../src/heal/cluster-view.ts';
import {filesystemOf, FS, setOf, uuidOf} from '../../support/sets.ts';

const OTHER = filesystemOf(2);
/** Peers 2, 3, … that report these filesystems. */
const peers = (...filesystems: ReadonlyArray<typeof FS>) => ({
	asked: true,
	acting: [],
	hints: [],
	bricksDown: new Map(),
	members: filesystems.length,
	sets: filesystems.map((id, i) => ({
		node: uuidOf(i + 2),
		set: setOf(1, [i + 2], id),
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
	t.true(otherFilesystem({...peers(FS, OTHER), members: 4, joined: 3}, FS)?.oursGoesOn, 'only members count');
	t.false(otherFilesystem({...peers(FS, FS, OTHER), members: undefined}, FS)?.oursGoesOn);
});

test('a node without a filesystem follows the one that goes on, in whatever order its peers answer', t => {
	t.is(setToFollow(peers(OTHER, FS, FS, FS), undefined)?.filesystemId, FS);
	t.is(setToFollow(peers(FS, OTHER), undefined), undefined);
	t.is(setToFollow(peers(FS), undefined)?.filesystemId, FS);
	t.is(setToFollow(peers(), undefined), undefined);
	t.is(setToFollow(peers(OTHER, FS, FS), FS)?.filesystemId, FS);
});
