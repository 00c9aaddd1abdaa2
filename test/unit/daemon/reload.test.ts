/** Tests the settings check and the handover file of a reload. */
import test from 'ava';
import {mkdtempSync, readFileSync, rmSync, statSync, writeFileSync} from 'node:fs';
import {tmpdir} from 'node:os';
import path from 'node:path';
import {type DaemonHandover} from '../../../src/daemon/lifecycle.ts';
import {findIncompatibleChange, saveHandover, loadHandover} from '../../../src/daemon/reexec.ts';
import {readSettings} from '../../../src/daemon/settings/config.ts';
import {type Setting} from '../../../src/daemon/settings/config-sources.ts';
import {O, openat} from '../../../src/system/posix/files.ts';
import {AT_FDCWD, cstring} from '../../../src/system/posix/libc.ts';
import {countDescriptors} from '../../support/descriptors.ts';

const settings = (...args: string[]): readonly Setting[] =>
	readSettings(['--config', '/dev/null', ...args], {}).settings;

test('allows a reload if only tunable settings changed', t => {
	t.is(findIncompatibleChange(settings(), settings('--workers', '7')), undefined);
});

test('allows a reload if a path is unchanged but comes from another source', t => {
	t.is(findIncompatibleChange(settings(), settings('--mountpoint', '/etc/hekafs')), undefined);
});

test('refuses a reload if the backend changed', t => {
	t.is(
		findIncompatibleChange(settings(), settings('--backend', 'local:/srv/a b')),
		'backend changed from gluster to local:/srv/a b',
	);
});

test('compares whole paths, even if they contain consecutive spaces', t => {
	t.is(
		findIncompatibleChange(settings('--state', '/srv/a  b'), settings('--state', '/srv/a  c')),
		'state changed from /srv/a  b to /srv/a  c',
	);
});

test('--json implies --check-config', t => {
	t.like(readSettings(['--config', '/dev/null', '--json'], {}), {checkOnly: true, json: true});
	t.like(readSettings(['--config', '/dev/null', '--check-config'], {}), {checkOnly: true, json: false});
});

test.serial('loads a handover in a known format, and closes the descriptors of an unknown one', t => {
	const run = mkdtempSync(path.join(tmpdir(), 'hekafs-reload-'));
	t.teardown(() => rmSync(run, {recursive: true}));
	const file = path.join(run, 'left.json');
	const held = path.join(run, 'held');
	// Avoid node:fs: Node.js would close the descriptor again when this thread exits, and another test file may have
	// reused it.
	const fd = openat(AT_FDCWD, cstring(held), O.CREAT | O.WRONLY | O.CLOEXEC, 0o600);
	// The cast omits the fields that hold no descriptors.
	const handover = {overlay: {session: {fd}, handles: [{fd: -1}], staged: []}} as unknown as DaemonHandover;

	const logged: string[] = [];
	const load = (): DaemonHandover | undefined => loadHandover(text => logged.push(text));

	t.is(load(), undefined);
	saveHandover(run, handover);
	t.deepEqual(load(), handover);
	t.is(statSync(file).size, 0);
	t.is(load(), undefined, 'the handover is loaded only once');

	saveHandover(run, handover);
	writeFileSync(file, JSON.stringify({...JSON.parse(readFileSync(file, 'utf8')), format: 1e9}));
	t.is(countDescriptors(held), 1);
	t.is(load(), undefined);
	t.is(countDescriptors(held), 0);
	t.regex(logged.join(), /^cannot take over .*another version/);
});
