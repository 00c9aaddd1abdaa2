import {execFileSync} from 'node:child_process';
import * as fs from 'node:fs';
import {dirname, join} from 'node:path';
import {crc32} from 'node:zlib';
import test from 'ava';
import {createBackup} from '../../../src/backup/create.ts';
import {MemberChecksums} from '../../../src/backup/member-checksums.ts';
import {readRecordAt, setRecord} from '../../../src/mirror/store.ts';
import {ScratchMirror} from '../../support/scratch-mirror.ts';

test('computes the checksum of each file in an archive, whatever its name and the size of the chunks', t => {
	const {tree} = new ScratchMirror(t);
	const contents = {
		empty: '',
		block: 'b'.repeat(512),
		['n'.repeat(200)]: 'long',
		'z\xfc \n=': 'x'.repeat(700),
	};
	for (const [name, content] of Object.entries(contents))
		fs.writeFileSync(Buffer.from(`${tree}/${name}`, 'latin1'), content);
	fs.symlinkSync('t'.repeat(200), join(tree, 'link'));
	const archive = execFileSync('tar', ['-C', tree, '--format=pax', '-c', '.'], {
		env: {...process.env, LC_ALL: 'C'},
	});
	for (const size of [1, 500, archive.length]) {
		const members = new MemberChecksums();
		for (let at = 0; at < archive.length; at += size) members.update(archive.subarray(at, at + size));
		t.deepEqual(
			Object.fromEntries(members.checksums),
			Object.fromEntries(Object.entries(contents).map(([name, content]) => [name, crc32(content)])),
		);
	}
});

test("refuses content that contradicts the mirror's checksum of the same version, but not of an older one", async t => {
	const mirror = new ScratchMirror(t);
	const file = join(dirname(mirror.tree), 'backup.tar');
	const backUp = async () =>
		createBackup({
			root: mirror.tree,
			file,
			waitMs: 0,
			anyMoment: true,
			mirrorDirectory: mirror.directory,
			signal: new AbortController().signal,
			progress: () => undefined,
		});
	fs.writeFileSync(mirror.at('file'), 'right');
	await mirror.scan();
	// A local file cannot be changed without a new ctime, so the record is changed instead.
	const fd = fs.openSync(join(mirror.directory, 'tree/file'), 'r');
	await setRecord(fd, {...(await readRecordAt(fd, ''))!, crc: crc32('other')});
	fs.closeSync(fd);
	await t.throwsAsync(backUp, {code: 'HEKAFS_REFUSED', message: /"file" contradicts the checksum/});
	t.deepEqual(
		fs.readdirSync(dirname(file)).filter(name => name.startsWith('backup')),
		[],
	);
	fs.appendFileSync(mirror.at('file'), ' and newer');
	t.like(await backUp(), {consistent: true});
});
