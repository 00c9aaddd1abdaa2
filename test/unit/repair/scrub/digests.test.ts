/** Pins the digests that servers of different versions compare. */
import * as fs from 'node:fs';
import {tmpdir} from 'node:os';
import {join} from 'node:path';
import {listBrick, scanBrick} from '../../../../src/repair/scrub/brick-reader.ts';
import {BUCKETS} from '../../../../src/repair/scrub/compare.ts';
import {cstring} from '../../../../src/system/posix/libc.ts';
import {lsetxattr} from '../../../../src/system/posix/xattr.ts';
import {testWith} from '../../../support/privileged.ts';

/** Only root can use `trusted.` attributes. */
const asRoot = testWith('CAP_SYS_ADMIN');

asRoot('digests a brick as version 0.4.0 does', t => {
	const brick = fs.mkdtempSync(join(tmpdir(), 'hekafs-manifest-'));
	t.teardown(() => fs.rmSync(brick, {recursive: true}));
	const at = (name: string): string => join(brick, name);
	fs.writeFileSync(at('empty'), '');
	fs.writeFileSync(at('large'), 'abc'.repeat(1 << 19));
	fs.symlinkSync('target', at('link'));
	for (const [i, name] of ['', 'empty', 'large', 'link'].entries()) {
		if (name !== 'link') fs.chmodSync(at(name), 0o750);
		const set = (xattr: string, value: Buffer) =>
			t.is(lsetxattr(cstring(at(name)), cstring(xattr), value), 0);
		set('trusted.gfid', Buffer.alloc(16, i + 1));
		set('trusted.glusterfs.mdata', Buffer.from(Array.from({length: 57}, (_, n) => n + i)));
		set('trusted.afr.dirty', Buffer.alloc(12, 1));
		if (name === 'large')
			for (const xattr of ['user.\u00e4', 'security.b', 'user.a']) set(xattr, Buffer.alloc(600, 255));
		if (name === 'empty') set('security.SMACK64X', Buffer.from('local'));
	}
	const buckets = Array.from({length: BUCKETS}, (_, bucket) => bucket);
	const getDigests = ({listed}: ReturnType<typeof listBrick>): number[] => listed.map(([, digest]) => digest);
	t.deepEqual(
		getDigests(scanBrick(brick, {kind: 'scan', after: null, buckets}, Infinity)),
		[109227893263510, 112188142789603, 263012306934004, 184091312273944],
	);
	t.deepEqual(
		getDigests(listBrick(brick, null)),
		[18224471930722, 97314181613426, 106419161987248, 61699169382670],
	);
});
