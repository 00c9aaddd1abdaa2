/** Makes bricks created by an older version synchronous, and prunes old changelog records (ADR-0069). */
import {execFileSync} from 'node:child_process';
import {existsSync, mkdirSync, mkdtempSync, rmSync, symlinkSync, writeFileSync} from 'node:fs';
import {join} from 'node:path';
import {
	makeSynchronous,
	CHANGELOG_DIRECTORY,
	removeOldChangelogs,
} from '../../src/gluster/brick-directory.ts';
import {nativeTest} from '../support/requirements.ts';

// Not under TMPDIR, which may be a filesystem without inode flags.
const makeDirectory = (): string => mkdtempSync('/var/tmp/hekafs-durable-');

/** The flags that lsattr(1) shows. */
const readInodeFlags = (path: string): string =>
	execFileSync('lsattr', ['-d', path], {encoding: 'utf8', timeout: 5000}).split(' ')[0]!;

nativeTest(['root'], 'makes existing and future files in a brick synchronous', async t => {
	const brick = makeDirectory();
	t.teardown(() => rmSync(brick, {recursive: true}));
	mkdirSync(join(brick, '.glusterfs'));
	mkdirSync(join(brick, 'directory'));
	writeFileSync(join(brick, 'directory/file'), '');
	symlinkSync('nowhere', join(brick, 'link'));
	await makeSynchronous(brick);
	writeFileSync(join(brick, 'directory/later'), '');
	for (const path of ['', 'directory', 'directory/file', 'directory/later'])
		t.regex(readInodeFlags(join(brick, path)), /S/, path);
	t.notRegex(
		readInodeFlags(join(brick, '.glusterfs')),
		/S/,
		"GlusterFS' own files are synced with each changelog record instead",
	);
});

nativeTest(['root'], 'removes rotated changelog files but not the current one', async t => {
	const brick = makeDirectory();
	t.teardown(() => rmSync(brick, {recursive: true}));
	await removeOldChangelogs(brick);
	mkdirSync(join(brick, CHANGELOG_DIRECTORY, '2026/12/21'), {recursive: true});
	mkdirSync(join(brick, CHANGELOG_DIRECTORY, 'htime'));
	const old = '2026/12/21/CHANGELOG.1797889470';
	writeFileSync(join(brick, CHANGELOG_DIRECTORY, old), '');
	writeFileSync(join(brick, CHANGELOG_DIRECTORY, 'CHANGELOG'), '');
	await removeOldChangelogs(brick);
	t.deepEqual(
		[old, '2026/12/21', 'htime', 'CHANGELOG'].map(name => existsSync(join(brick, CHANGELOG_DIRECTORY, name))),
		[false, true, true, true],
		'the directories stay',
	);
});
