/** What the next hekafsd takes over, and what it leaves alone. */
import test from 'ava';
import {fstatSync, mkdtempSync, openSync, readFileSync, rmSync, statSync, writeFileSync} from 'node:fs';
import {tmpdir} from 'node:os';
import path from 'node:path';
import {type Left} from '../../../src/daemon/compose.ts';
import {differenceOf, noteLeft, takeLeft} from '../../../src/daemon/successor.ts';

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
	const fd = openSync('/dev/null', 'r');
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
	t.notThrows(() => fstatSync(fd));
	t.is(take(), undefined);
	t.throws(() => fstatSync(fd), {code: 'EBADF'});
	t.regex(said.join(), /^can't take over .*another version/);
});
