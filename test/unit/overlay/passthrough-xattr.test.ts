/** Filtering of extended attribute names. */
import test from 'ava';
import {filterXattrNames} from '../../../src/overlay/passthrough/attributes.ts';

test('keeps user attributes, drops internal ones and tolerates a truncated list', t => {
	const list = Buffer.from(
		'trusted.afr\0user.a\0glusterfs.gfid\0security.ima\0security.selinux\0security.capability\0user.b\0cut',
	);
	const size = filterXattrNames(list);
	t.is(list.toString('latin1', 0, size), 'user.a\0security.ima\0user.b\0');
	t.is(filterXattrNames(Buffer.alloc(0)), 0);
});
