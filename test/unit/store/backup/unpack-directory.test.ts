/** Which temporary directories of other restores are removed. */
import {mkdirSync, mkdtempSync, readdirSync, renameSync, rmSync} from 'node:fs';
import {tmpdir} from 'node:os';
import path from 'node:path';
import test from 'ava';
import {UnpackDirectory} from '../../../../src/store/backup/unpack-directory.ts';

test('removes the directory of a killed restore and spares a running one, whatever their PIDs', t => {
	const parent = mkdtempSync(path.join(tmpdir(), 'hekafs-unpack-test-'));
	t.teardown(() => rmSync(parent, {recursive: true, force: true}));
	// A PID from another namespace may not exist in this one, and the PID of a killed process may be in use again.
	const [running, killed] = ['hekafs-restore-99999999-aaaaaa', `hekafs-restore-${process.pid}-bbbbbb`];
	using first = new UnpackDirectory(parent);
	renameSync(path.dirname(first.tree), path.join(parent, running));
	mkdirSync(path.join(parent, killed, 'tree'), {recursive: true});
	new UnpackDirectory(parent)[Symbol.dispose]();
	t.deepEqual(readdirSync(parent), [running]);
});
