/** Tests the parsing of watches in proc_pid_fdinfo(5). */
import test from 'ava';
import {parseWatches} from '../../../../src/overlay/inotify/watch-list.ts';

const MOUNT = {device: 0x4d, mountId: 0x1a3};

test('finds the inotify watches on this mount only', t => {
	const text = `pos:	0
flags:	00
mnt_id:	15
ino:	1057
inotify wd:2 ino:ab04 sdev:4d mask:fce ignored_mask:0 fhandle-bytes:c fhandle-type:81 f_handle:000000004200000001000000
inotify wd:1 ino:7 sdev:fd00001 mask:fce ignored_mask:0 fhandle-bytes:8 fhandle-type:1 f_handle:0700000001000000
inotify wd:3 ino:1 sdev:4d mask:2 ignored_mask:0 fhandle-bytes:c fhandle-type:81 f_handle:000000000100000000000000
`;
	t.deepEqual(parseWatches(text, MOUNT), {nodeids: new Set([0x42, 1]), everything: false});
});

test('finds fanotify marks on inodes, the filesystem and the mount', t => {
	const head = 'pos:	0\nflags:	02\nmnt_id:	15\nfanotify flags:0 event-flags:8002\n';
	const inode =
		'fanotify ino:4f sdev:4d mflags:0 mask:3b ignored_mask:0 fhandle-bytes:c fhandle-type:81 f_handle:000000004300000001000000\n';
	t.deepEqual(parseWatches(head + inode, MOUNT), {nodeids: new Set([0x43]), everything: false});
	t.true(parseWatches(`${head}fanotify sdev:4d mflags:0 mask:3b ignored_mask:0\n`, MOUNT).everything);
	t.true(parseWatches(`${head}fanotify mnt_id:1a3 mflags:0 mask:3b ignored_mask:0\n`, MOUNT).everything);
	t.deepEqual(parseWatches(`${head}fanotify mnt_id:15 mflags:0 mask:3b ignored_mask:0\n`, MOUNT), {
		nodeids: new Set(),
		everything: false,
	});
});
