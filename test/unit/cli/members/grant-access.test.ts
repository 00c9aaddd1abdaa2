/** What `hfs_config grant list PATH` says about each grant. */
import {linkSync, mkdirSync, mkdtempSync, rmSync, symlinkSync, writeFileSync} from 'node:fs';
import {tmpdir} from 'node:os';
import {join} from 'node:path';
import test from 'ava';
import {listAccess, tracePath} from '../../../../src/cli/members/grant-access.ts';
import {assumeBytePath} from '../../../../src/system/util/byte-path.ts';

const GRANTS = {
	reader: {read: ['db']},
	ci: {deploy: ['web']},
	mixed: {review: ['db'], deploy: ['db/sub'], read: ['db/sub']},
};

test('the access to a path covers directories above and below, symbolic links and hard links', t => {
	const root = mkdtempSync(join(tmpdir(), 'hekafs-access-'));
	t.teardown(() => rmSync(root, {recursive: true}));
	for (const name of ['db', 'web']) mkdirSync(join(root, name));
	for (const name of ['db/key', 'db/shared']) writeFileSync(join(root, name), '');
	linkSync(join(root, 'db/shared'), join(root, 'web/hard'));
	for (const [name, target] of Object.entries({
		relative: '../db',
		absolute: `${root}/db/key`,
		out: '../..',
		loop: 'loop',
	}))
		symlinkSync(target, join(root, 'web', name));
	const describe = (path: string): string[] =>
		Object.entries(GRANTS).flatMap(([name, lists]) =>
			listAccess({read: [], deploy: [], review: [], ...lists}, tracePath(root, assumeBytePath(path))).map(
				access => `${name} ${access.path} ${access.rights.join()}`,
			),
		);
	t.deepEqual(describe('db/key'), ['reader db/key read', 'mixed db/key inspect']);
	t.deepEqual(describe('db/key/below'), ['reader db/key/below read', 'mixed db/key/below inspect']);
	t.deepEqual(describe('web/missing/a'), ['ci web/missing/a inspect,change']);
	t.deepEqual(describe('dbx'), []);
	t.deepEqual(describe(''), [
		'reader db read',
		'ci web inspect,change',
		'mixed db/sub read,change',
		'mixed db inspect',
	]);
	t.deepEqual(describe('web/relative/key'), [
		'reader db/key read',
		'ci web/relative redirect',
		'mixed db/key inspect',
	]);
	t.deepEqual(describe('web/absolute'), [
		'reader db/key read',
		'ci web/absolute redirect',
		'mixed db/key inspect',
	]);
	t.deepEqual(describe('web/out'), ['ci web/out redirect']);
	t.deepEqual(describe('db/shared'), [
		'reader db/shared read',
		'ci web/hard inspect,change',
		'mixed db/shared inspect',
	]);
	t.throws(() => describe('web/loop'), {message: /too many symbolic links/});
});
