import {execFileSync} from 'node:child_process';
import test from 'ava';
import {buildTar} from '../../../../src/store/backup/tar.ts';
import {parseVersion} from '../../../../src/gluster/version.ts';
import {parseInputChains} from '../../../../src/cluster/api/reach.ts';

test('builds an archive that tar(1) can list and extract', t => {
	const entries = [
		{name: 'd/a', data: Buffer.from('one')},
		{name: 'd/b', data: Buffer.alloc(512, 'x')},
		{name: 'd/c', data: Buffer.alloc(0)},
		{name: `${'long'.repeat(20)}/markers/${'u'.repeat(36)}`, data: Buffer.from('two')},
	];
	const archive = buildTar(entries, 1_700_000_000);
	const listed = execFileSync('tar', ['-tvf', '-', '--full-time', '--utc'], {input: archive}).toString();
	t.deepEqual(
		listed
			.trim()
			.split('\n')
			.map(line => line.split(/\s+/)),
		[
			['3', 'd/a'],
			['512', 'd/b'],
			['0', 'd/c'],
			['3', entries[3]!.name],
		].map(([size, name]) => ['-rw-------', '0/0', size!, '2023-11-14', '22:13:20', name!]),
	);
	for (const {name, data} of entries)
		t.deepEqual(execFileSync('tar', ['-xOf', '-', name], {input: archive}), data);
});

test('extracts the input chains from the output of nft', t => {
	const text = `table inet filter {\n\tchain input {\n\t\ttype filter hook input priority filter; policy accept;\n\t}\n\tchain out {\n\t\ttype filter hook output priority 0;\n\t}\n}\ntable arp x {\n\tchain y {\n\t\ttype filter hook input priority 0;\n\t}\n}\n`;
	t.deepEqual(parseInputChains(text), ['inet filter input']);
	t.deepEqual(parseInputChains(''), []);
});

test('parses the version of GlusterFS', t => {
	t.is(parseVersion('glusterfs 10.3\nRepository revision: git://git.gluster.org'), '10.3');
	t.is(parseVersion('something else 1.0'), null);
});
