/** Copies a directory that is laid out like a brick, in several passes. */
import {execFileSync, spawn} from 'node:child_process';
import {once} from 'node:events';
import * as fs from 'node:fs';
import {createServer} from 'node:net';
import {tmpdir} from 'node:os';
import {dirname, join} from 'node:path';
import test, {type ExecutionContext} from 'ava';
import {cstring} from '../../../../src/system/posix/libc.ts';
import {removexattr, setxattr} from '../../../../src/system/posix/xattr.ts';
import {applyBrick} from '../../../../src/repair/seed/apply-brick.ts';
import {exportBrick} from '../../../../src/repair/seed/export-brick.ts';
import {until} from '../../../support/scratch-mirror.ts';

/** Describes a tree with other programs than the ones under test. Hard links appear as lines of their paths. */
const DESCRIBE = `cd "$1" && list() { find . -path ./.glusterfs/indices -prune -o ! -path ./.glusterfs "$@"; }
list -printf '%p %y %m %U %G %l\\n' | sort
list -type f -print0 | sort -z | xargs -0r md5sum
list ! -type l -print0 | sort -z | xargs -0r getfattr -h -d
list ! -type d -printf '%i %p\\n' | sort -k2 | awk '{paths[$1] = paths[$1] " " $2} END {for (i in paths) print paths[i]}' | sort`;

class Bricks {
	readonly source: string;
	readonly copy: string;
	readonly archive: string;
	readonly #versions: string;

	constructor(t: ExecutionContext) {
		const scratch = fs.mkdtempSync(join(tmpdir(), 'hekafs-seed-'));
		t.teardown(() => fs.rmSync(scratch, {recursive: true}));
		[this.source, this.copy] = [join(scratch, 'source'), join(scratch, 'copy')];
		[this.archive, this.#versions] = [join(scratch, 'archive'), join(scratch, 'versions')];
		for (const [n, path] of ['a/one', 'a/b/two', 'c/three', 'four'].entries())
			this.create(path, `0${n}/00/gfid`);
		this.shell('mkdir .glusterfs/indices; touch .glusterfs/indices/pending; ln -s /etc link; mkfifo pipe');
		this.shell(
			'ln link .glusterfs/00/00/link; ln pipe .glusterfs/00/00/pipe; ln -s ../../../a .glusterfs/00/00/a',
		);
		setxattr(cstring(`${this.source}/a`), cstring('user.old'), Buffer.from([0, 255, 10]));
	}

	/** Creates a file and its handle. */
	create(path: string, handle: string): void {
		const [name, link] = [join(this.source, path), join(this.source, '.glusterfs', handle)];
		for (const each of [name, link]) fs.mkdirSync(dirname(each), {recursive: true});
		fs.writeFileSync(name, path);
		fs.linkSync(name, link);
	}

	shell(script: string): void {
		execFileSync('sh', ['-ec', script], {cwd: this.source});
	}

	export(): void {
		const previous = fs.existsSync(this.#versions) ? this.#versions : null;
		const written: Buffer[] = [];
		exportBrick((...chunks) => written.push(...chunks), this.source, previous, this.#versions);
		fs.writeFileSync(this.archive, Buffer.concat(written));
	}

	async apply(): Promise<number> {
		return applyBrick(this.copy, this.archive);
	}

	async pass(): Promise<number> {
		this.export();
		return this.apply();
	}

	/** Runs passes until no entry counts as recently changed. */
	async settle(): Promise<void> {
		const changedMs = Date.now();
		await until('the changes are no longer recent', () => Date.now() > changedMs + 3000);
		await this.pass();
	}

	assertIdentical(t: ExecutionContext): void {
		const describe = (root: string): string => execFileSync('sh', ['-c', DESCRIBE, 'sh', root]).toString();
		t.is(describe(this.copy), describe(this.source));
	}
}

test("copies names, attributes and hard links, but not the brick's indices", async t => {
	const bricks = new Bricks(t);
	await bricks.pass();
	bricks.assertIdentical(t);
	t.deepEqual(fs.readdirSync(join(bricks.copy, '.glusterfs/indices')), []);
});

test('sends nothing for an unchanged brick, and no content for a renamed directory', async t => {
	const bricks = new Bricks(t);
	await bricks.settle();
	t.is(await bricks.pass(), 0);
	bricks.shell('mv a renamed');
	bricks.export();
	t.false(fs.readFileSync(bricks.archive).includes('a/b/two\0'));
	await bricks.apply();
	bricks.assertIdentical(t);
});

const CHANGES: Record<string, string> = {
	'content of the same size and mtime': 'touch -r four ../time; printf FOUR >four; touch -r ../time four',
	'a shortened file': ': >a/b/two',
	'a mode': 'chmod 4700 c/three; chmod 700 a',
	'a removed tree': 'rm -r a .glusterfs/01',
	'a directory that becomes a symbolic link': 'mv a ../away; ln -s ../away a',
	'a symbolic link that becomes a directory': 'rm link; mkdir link; echo x >link/file',
	'two exchanged directories': 'mv a t; mv c a; mv t c',
	'a replaced file whose handle remains': 'echo new >t; mv t four',
	'a removed dangling link': 'rm -r .glusterfs/00/00/a a',
	'a new hard link': 'ln a/one c/also',
};

for (const [name, script] of Object.entries(CHANGES))
	test(`a later pass applies ${name}`, async t => {
		const bricks = new Bricks(t);
		await bricks.settle();
		bricks.shell(script);
		await bricks.pass();
		bricks.assertIdentical(t);
	});

test('a later pass removes an extended attribute of a directory', async t => {
	const bricks = new Bricks(t);
	await bricks.settle();
	t.is(removexattr(cstring(`${bricks.source}/a`), cstring('user.old')), 0);
	await bricks.pass();
	bricks.assertIdentical(t);
});

test('refuses a source without `.glusterfs`, whose copy would lose all handles', async t => {
	const bricks = new Bricks(t);
	bricks.shell('rm -r .glusterfs');
	await t.throwsAsync(bricks.pass(), {message: /is not a brick/});
});

const CHURN = `const fs = require('node:fs');
const pick = () => Array.from({length: 1 + Math.random() * 3}, () => 'abc'[Math.floor(Math.random() * 3)]).join('/');
const changes = [
	p => fs.mkdirSync(p, {recursive: true}), p => fs.writeFileSync(p, 'x'.repeat(Math.random() * 9000)),
	p => fs.renameSync(p, pick()), p => fs.linkSync(p, pick()), p => fs.symlinkSync('nowhere', p),
	p => fs.rmSync(p, {recursive: true}), p => fs.truncateSync(p, 5),
];
console.log('started');
for (let n = 0; n < 5e6; n++) try { changes[n % changes.length](pick()); } catch {}`;

test('a pass without changes makes the copy identical, whatever changed during earlier passes', async t => {
	const bricks = new Bricks(t);
	const writer = spawn(process.execPath, ['-e', CHURN], {cwd: bricks.source});
	const exited = once(writer, 'exit');
	try {
		await once(writer.stdout, 'data');
		for (let pass = 0; pass < 30; pass++) await bricks.pass();
	} finally {
		writer.kill();
		await exited;
	}
	await bricks.pass();
	bricks.assertIdentical(t);
});

test('rejects an archive whose content was altered, and a socket', async t => {
	const bricks = new Bricks(t);
	bricks.shell('echo original >four');
	bricks.export();
	fs.writeFileSync(
		bricks.archive,
		fs.readFileSync(bricks.archive, 'latin1').replace('original', 'tampered'),
		'latin1',
	);
	await t.throwsAsync(bricks.apply(), {message: /differs from the original/});
	const server = createServer().listen(join(bricks.source, 'socket'));
	t.teardown(() => void server.close());
	await once(server, 'listening');
	await t.throwsAsync(bricks.pass(), {message: /a socket or a device/});
});
