import {readFileSync, writeFileSync} from 'node:fs';
import test, {type ExecutionContext} from 'ava';
import {HekafsError} from '../../../src/system/errors.ts';
import {
	brickVolfile,
	type BrickVolfileOptions,
	clientVolfile,
	directoryHealVolfile,
	exportName,
	formatVolfile,
	isPartialShdVolfile,
	shdVolfile,
	toVolfileToken,
} from '../../../src/gluster/volfile.ts';
import {tlsFilePaths} from '../../../src/membership/keys/key-store.ts';
import {setOf, uuidOf} from '../../support/sets.ts';

// Relative to dist/test/unit/gluster.
const golden = (name: string): URL => new URL(`../../../../test/golden/volfile/${name}.vol`, import.meta.url);

/** Compares with a golden file. `UPDATE_GOLDEN=1 npx ava ...` regenerates the files; review the diff. */
const matches = (t: ExecutionContext, name: string, text: string): void => {
	if (process.env['UPDATE_GOLDEN'] === '1') writeFileSync(golden(name), text);
	t.is(text, readFileSync(golden(name), 'utf8'));
};

const tls = tlsFilePaths({state: '/var/lib/hekafs', run: '/run/hekafs'});
const set = setOf(2, [1, 2, 3]);
const brick: BrickVolfileOptions = {
	set,
	self: uuidOf(1),
	brickDirectory: '/var/lib/hekafs/bricks/0123456789abcdef',
	port: 24_100,
	tls,
};
const local = (s: {uuid: string; address: string}): string =>
	s.uuid === uuidOf(1) ? '127.0.0.1' : s.address;

test('generates the brick volfile', t => matches(t, 'brick', brickVolfile(brick)));
test('with inet6, a brick listens on IPv6 and a client tries both families', t => {
	t.regex(brickVolfile({...brick, family: 'inet6'}), /address-family inet6\n/);
	t.notRegex(clientVolfile({tls, set, family: 'inet6'}), /address-family/);
});
test('generates the client volfile for three servers', t =>
	matches(t, 'client', clientVolfile({tls, set, addressOf: local})));
test('generates the client volfile for one server', t =>
	matches(t, 'client-one', clientVolfile({tls, set: setOf(1, [1]), pingTimeoutS: 10})));
test('generates the volfile of the self-heal daemon', t =>
	matches(t, 'shd', shdVolfile({tls, set, addressOf: local})));

test('recognizes the volfile of a partial self-heal daemon', t => {
	const options = {tls, set: setOf(1, [1, 2])};
	t.false(isPartialShdVolfile(shdVolfile(options)));
	t.true(isPartialShdVolfile(shdVolfile(options, true)));
	t.regex(shdVolfile(options, true), /granular-entry-heal off\n/);
});

test('the mount that heals directories heals only names, and keeps the records for an omitted server', t => {
	const text = directoryHealVolfile({tls, set: setOf(1, [1, 2])});
	t.true(isPartialShdVolfile(text));
	for (const option of [
		'granular-entry-heal off',
		'metadata-self-heal off',
		'data-self-heal off',
		'entry-self-heal on',
	])
		t.true(text.includes(` option ${option}\n`), option);
});

test('connects to a server at an IPv6 address', t => {
	const text = clientVolfile({tls, set: setOf(1, [2]), addressOf: () => 'fd00::'});
	t.regex(text, /address-family inet6\n {4}option remote-host fd00::0\n/);
});

test('preserves the export name and changelog names when restricted to some servers', t => {
	const text = clientVolfile({tls, set, only: new Set([uuidOf(1), uuidOf(3)])});
	t.true(text.includes(`subvolumes cfs-${uuidOf(1)} cfs-${uuidOf(3)}\n`));
	t.true(text.includes(`option remote-subvolume ${exportName(set)}\n`));
	t.false(text.includes(uuidOf(2)));
});

test('requests a different export name in each epoch', t => {
	t.not(clientVolfile({tls, set}), clientVolfile({tls, set: setOf(3, [1, 2, 3])}));
	t.true(clientVolfile({tls, set}).includes(`option remote-subvolume ${exportName(set)}\n`));
});

const refused: ReadonlyArray<readonly [string, Partial<BrickVolfileOptions>]> = [
	['a path with a space', {brickDirectory: '/srv/my brick'}],
	['a path with a newline', {brickDirectory: '/srv/a\n    option x y'}],
	['a path with a quote', {brickDirectory: '/srv/"a"'}],
	['a path with a comment sign', {brickDirectory: '/srv/#a'}],
	['a path with backquotes, which glusterfs would run', {brickDirectory: '/srv/`id`'}],
	['a relative path', {brickDirectory: 'srv'}],
	['port 0', {port: 0}],
];
for (const [name, changes] of refused) {
	test(`rejects a brick with ${name}`, t => {
		const error = t.throws(() => brickVolfile({...brick, ...changes}), {instanceOf: HekafsError});
		t.is(error.code, 'HEKAFS_STATE_INVALID');
	});
}

test('rejects a client address that would inject volfile syntax', t => {
	const addressOf = (): string => 'h1\nend-volume';
	t.throws(() => clientVolfile({tls, set, addressOf}), {
		code: 'HEKAFS_STATE_INVALID',
		message: /0001.*h1\\n/,
	});
});

test('requires every part of a translator to be a single token', t => {
	const good = {name: 'a', type: 'b/c', options: {d: 'e'}, subvolumes: ['f']};
	t.is(formatVolfile([good]), 'volume a\n    type b/c\n    option d e\n    subvolumes f\nend-volume\n');
	for (const bad of [
		{name: 'a b'},
		{type: ''},
		{options: {'d\n': 1}},
		{options: {d: ''}},
		{subvolumes: ['"']},
	])
		t.throws(() => formatVolfile([{...good, ...bad}]), {code: 'HEKAFS_STATE_INVALID'});
	t.is(toVolfileToken('x', 5), '5');
});
