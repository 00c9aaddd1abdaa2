/** Tests which filesystem and set a node follows, given its peers' reports. */
import test from 'ava';
import {type ClusterView, findFilesystemConflict, chooseSetToFollow} from '../../../src/heal/cluster-view.ts';
import {filesystemOf, FS, setOf, uuidOf} from '../../support/sets.ts';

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
