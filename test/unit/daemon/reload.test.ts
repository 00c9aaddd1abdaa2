/** What the next hekafsd takes over, and what it leaves alone. */
import test from 'ava';
import {mkdtempSync, readFileSync, rmSync, statSync, writeFileSync} from 'node:fs';
import {tmpdir} from 'node:os';
import path from 'node:path';
import {type Left} from '../../../src/daemon/compose.ts';
import {differenceOf, noteLeft, takeLeft} from '../../../src/daemon/reexec.ts';
import {O, openat} from '../../../src/posix/files.ts';
import {AT_FDCWD, cstring} from '../../../src/posix/libc.ts';
import {descriptorsTo} from '../../support/descriptors.ts';

const settings = (backend: string, history = '20'): string =>
	`mountpoint  /etc/hekafs  default\nbackend     ${backend}  /etc/hekafs.conf\nstate  /s  default\nrun  /r  default\nhistory  ${history}  default\n`;

test('settings may change, the places where something lies may not', t => {
	t.is(differenceOf(settings('gluster'), settings('gluster', '50')), undefined);
	t.is(differenceOf(settings('gluster'), settings('/srv/a b')), 'backend is /srv/a b now, and was gluster');
});

test.serial('a hekafsd takes over what it knows; of anything else it closes the descriptors', t => {
	const run = mkdtempSync(path.join(tmpdir(), 'hekafs-renewal-'));
	t.teardown(() => rmSync(run, {recursive: true}));
	const file = path.join(run, 'left.json');
	const held = path.join(run, 'held');
	// Not by node:fs: Node would close the number once more when this thread ends, and another test file may have it by then.
	const fd = openat(AT_FDCWD, cstring(held), O.CREAT | O.WRONLY | O.CLOEXEC, 0o600);
	// The cast: these are the parts that name descriptors.
	const left = {overlay: {session: {fd}, handles: [{fd: -1}], staged: []}} as unknown as Left;

	const said: string[] = [];
	const take = (): Left | undefined => takeLeft(text => said.push(text));

	t.is(take(), undefined);
	noteLeft(run, left);
	t.deepEqual(take(), left);
	t.is(statSync(file).size, 0);
	t.is(take(), undefined, 'once');

	noteLeft(run, left);
	writeFileSync(file, JSON.stringify({...JSON.parse(readFileSync(file, 'utf8')), format: 1e9}));
	t.is(descriptorsTo(held), 1);
	t.is(take(), undefined);
	t.is(descriptorsTo(held), 0);
	t.regex(said.join(), /^can't take over .*another version/);
});
