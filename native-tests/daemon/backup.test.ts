/** Tests `hfs_config backup` and whole-tree `restore` through a real daemon, including every refusal. */
import {spawn} from 'node:child_process';
import {once} from 'node:events';
import {existsSync, mkdirSync, readdirSync, readFileSync, statSync, writeFileSync} from 'node:fs';
import path from 'node:path';
import {type ExecutionContext} from 'ava';
import {LocalDaemon} from '../support/daemon/local-daemon.ts';
import {asNobody} from '../support/programs.ts';
import {nativeTest, soakTest} from '../support/requirements.ts';

const NEEDS = ['root', 'fuse', 'attr', 'zstd'] as const;

/** Lists every property of a tree that a backup must preserve. */
const DESCRIBE = `cd "$1" && find . -mindepth 1 -printf '%y %m %U %G %T@ %n %l %p\\n' | sed -E 's/^d( [^ ]+ [^ ]+ [^ ]+ [^ ]+) [0-9]+/d\\1 -/' | sort -k7
find . -type f -exec md5sum {} + | sort -k2; getfattr -R -h -d -m '^user' -e hex . 2>/dev/null
stat -c '%i' links/a links/b | uniq | wc -l`;

const FILL = `cd "$1" && mkdir -m 2751 tenants && mkdir links && printf 'secret\\n' > tenants/key && chmod 600 tenants/key && chown 1234:56 tenants/key
setfattr -n user.note -v 0x00ff0a3d tenants/key && setfattr -n user.dir -v x tenants
printf 'both\\n' > links/a && ln links/a links/b && ln -s ../tenants/key links/to && ln -s /etc/passwd links/away && chown -h 77:88 links/to
touch -d '2001-02-03 04:05:06.123456789' tenants/key && touch -h -d '1999-09-09 09:09:09.987654321' links/to
printf x > "$(printf 'line\\nbreak \\377')" && printf run > tenants/tool && chmod 4755 tenants/tool
head -c 3000000 /dev/urandom > large && touch -d '2002-02-02 02:02:02.222222222' tenants links`;

const startPopulatedDaemon = async (t: ExecutionContext): Promise<LocalDaemon> => {
	const daemon = new LocalDaemon();
	await daemon.start();
	const {exitCode, stderr} = await daemon.shell(FILL);
	t.is(exitCode, 0, stderr);
	return daemon;
};

const describeTree = async (daemon: LocalDaemon): Promise<string> => (await daemon.shell(DESCRIBE)).stdout;

/** Drops the mtimes of the files in `tenants` and `links`, which a restore replaces and so makes newer. */
const omitReplacedTimes = (tree: string): string =>
	tree.replaceAll(/^(f \d+ \d+ \d+) \S+(?= \d+ {2}\.\/(?:tenants|links)\/)/gm, '$1');

nativeTest(NEEDS, 'restore undoes every kind of change', async t => {
	await using daemon = await startPopulatedDaemon(t);
	const before = await describeTree(daemon);
	const file = path.join(daemon.directory, 'all.tar.zst');
	const backup = await daemon.hfs('backup', file);
	t.is(backup.exitCode, 0, backup.stderr);
	t.regex(backup.stderr, /secrets/);
	t.is(statSync(file).mode & 0o777, 0o600);
	t.like(JSON.parse((await daemon.hfs('backup', `${file}.tar`, '--json')).stdout), {consistent: true});
	t.is((await daemon.hfs('backup', file)).exitCode, 6, 'an existing archive is not replaced');

	const changed =
		await daemon.shell(`cd "$1" && echo other > tenants/key && chmod 640 tenants/key && rm links/b && echo alone > links/b
		setfattr -x user.dir tenants && setfattr -n user.new -v y tenants/tool && chmod 755 tenants/tool && ln -sfn elsewhere links/away && rm large
		rm -f line*; mkdir -p more/below && echo new > more/below/f`);
	t.is(changed.exitCode, 0, changed.stderr);
	const modified = await describeTree(daemon);
	const dry = await daemon.hfs('restore', file, '--dry-run', '--delete');
	t.is(dry.exitCode, 0, dry.stderr);
	t.regex(dry.stdout, /^replace tenants\/key$/m);
	t.regex(dry.stdout, /^create {2}large$/m);
	t.regex(dry.stdout, /^remove {2}more\/$/m);
	t.is((await daemon.hfs('restore', file)).exitCode, 2, 'no confirmation is possible');
	t.is(await describeTree(daemon), modified, 'neither command changed anything');

	const restored = await daemon.hfs('restore', file, '--delete', '--yes', '--json');
	t.is(restored.exitCode, 0, restored.stderr);
	t.is(omitReplacedTimes(await describeTree(daemon)), omitReplacedTimes(before));
	const {kept} = JSON.parse(restored.stdout) as {kept: string};
	t.is(statSync(kept).mode & 0o777, 0o600);
	t.regex(
		(await daemon.hfs('restore', file, '--delete', '--yes')).stdout,
		/^0 to create, 0 to replace, 0 .* 0 to remove/,
	);
	t.regex((await daemon.hfs('restore', kept, '--delete', '--yes')).stderr, /tenants\/key: 600 -> 640/);
	t.is((await daemon.hfs('restore', kept, '--delete', '--yes', '--widen')).exitCode, 0);
	t.is(
		omitReplacedTimes(await describeTree(daemon)),
		omitReplacedTimes(modified),
		'the safety backup undoes the restore',
	);
});

soakTest(NEEDS, 'tar.gz and tar archives restore completely', async t => {
	await using daemon = await startPopulatedDaemon(t);
	const before = await describeTree(daemon);
	for (const extension of ['tar.gz', 'tar']) {
		const file = path.join(daemon.directory, `all.${extension}`);
		t.is((await daemon.hfs('backup', file)).exitCode, 0);
		await daemon.shell('rm -r "$1"/*');
		t.not(await describeTree(daemon), before);
		t.is((await daemon.hfs('restore', file, '--yes')).exitCode, 0);
		t.is(await describeTree(daemon), before, extension);
	}
});

soakTest(
	NEEDS,
	'restore without --delete retains extra files, and an interrupted restore can be rerun',
	async t => {
		await using daemon = await startPopulatedDaemon(t);
		const file = path.join(daemon.directory, 'all.tar.zst');
		t.is((await daemon.hfs('backup', file)).exitCode, 0);
		const before = await describeTree(daemon);
		await daemon.shell('cd "$1" && for i in $(seq 3); do echo $i > many$i; done');
		const many = path.join(daemon.directory, 'many.tar.zst');
		t.is((await daemon.hfs('backup', many)).exitCode, 0);
		const fullArchive = await describeTree(daemon);
		await daemon.shell('cd "$1" && rm -f many* && touch extra');
		// In a shared directory, another test's restore would remove the unpacked files.
		const restore = ['env', `TMPDIR=${daemon.directory}`, ...daemon.hfsCommand('restore', many, '--yes')];
		const [program, ...args] = restore;
		const child = spawn(program!, args, {stdio: 'ignore'});
		const closed = new Promise(resolve => child.once('close', resolve));
		await daemon.pauseAt(
			'commit:staged',
			async () => closed,
			async () => {
				child.kill('SIGKILL');
				await closed;
			},
		);
		const unpacked = (): string[] =>
			readdirSync(daemon.directory).filter(name => name.startsWith(`hekafs-restore-${child.pid}-`));
		t.is(unpacked().length, 1, 'a killed restore leaves its unpacked files');
		const again = await daemon.exec(restore);
		t.is(again.exitCode, 0, again.stderr);
		t.regex(again.stdout, /^3 to create/m, 'the killed restore has changed nothing');
		t.deepEqual(unpacked(), [], 'the next restore removes them');
		t.is((await daemon.shell('cat "$1"/extra && rm "$1"/extra')).exitCode, 0);
		t.is(await describeTree(daemon), fullArchive);
		t.is((await daemon.hfs('restore', file, '--delete', '--yes')).exitCode, 0);
		t.is(await describeTree(daemon), before);
	},
);

nativeTest(
	NEEDS,
	'restore skips the paths that change after its scan, and follows no new symlink',
	async t => {
		await using daemon = new LocalDaemon();
		await daemon.start();
		const sh = async (script: string): Promise<string> => {
			const {exitCode, stdout, stderr} = await daemon.shell(`set -e; cd "$1"; ${script}`);
			t.is(exitCode, 0, stderr);
			return stdout;
		};
		const [file, outside] = [path.join(daemon.directory, 'all.tar'), path.join(daemon.directory, 'outside')];
		await sh(`mkdir ${outside} swapped retyped made
		for f in swapped/grün made/f created written renamed calm; do echo archived >$f; done; ln swapped/grün zlink`);
		t.is((await daemon.hfs('backup', file)).exitCode, 0);
		await sh('rm -r ./*; mkdir swapped gone; touch retyped written renamed calm extra gone/f');
		const restored = await daemon.pauseAt(
			'commit:staged',
			async () => daemon.hfs('restore', file, '--delete', '--yes'),
			async () =>
				sh(`rm -r swapped gone; ln -s ${outside} swapped; mkdir made
				for f in made/f created written new retyped extra; do echo theirs >$f; done; mv new renamed`),
		);
		t.is(restored.exitCode, 3, restored.stderr);
		t.regex(restored.stdout, /^skip.*swapped\/grün/im);
		t.deepEqual(readdirSync(outside), []);
		t.is(await sh('cat made/f created written renamed retyped extra'), 'theirs\n'.repeat(6));
		t.is(await sh('cat calm zlink'), 'archived\n'.repeat(2));
	},
);

soakTest(NEEDS, 'damaged and hostile archives are refused before anything is changed', async t => {
	await using daemon = await startPopulatedDaemon(t);
	const at = (name: string): string => path.join(daemon.directory, name);
	t.is((await daemon.hfs('backup', at('all.tar.zst'))).exitCode, 0);
	const fullArchive = readFileSync(at('all.tar.zst'));
	const made = await daemon.exec([
		'sh',
		'-c',
		`cd ${daemon.directory} && zstd -q -d all.tar.zst -o all.tar && mkdir h && echo x > h/f && mknod h/null c 1 3 && mkfifo h/pipe && mkdir h/.hekafs && touch h/.hekafs/set
		tar -C h -cf device.tar ./f ./null; tar -C h -cf fifo.tar ./f ./pipe; tar -C h -cf hidden.tar ./f ./.hekafs/set
		tar -C h -P -cf above.tar --transform 's,^,../,' f; tar -P -cf absolute.tar ${daemon.directory}/h/f
		ln -s /etc h/way && tar -C h -cf way.tar ./way && tar -C h -rf way.tar --transform 's,^,./way/,' f
		head -c 3000 all.tar > short.tar; echo nonsense > nonsense.tar.zst; : > empty.tar.gz`,
	]);
	t.is(made.exitCode, 0, made.stderr);
	writeFileSync(at('cut.tar.zst'), fullArchive.subarray(0, fullArchive.length - 100));
	writeFileSync(
		at('flipped.tar.zst'),
		fullArchive.map((byte, i) => (i === fullArchive.length >> 1 ? byte ^ 1 : byte)),
	);
	await daemon.shell('echo changed > "$1"/tenants/key');
	const before = await describeTree(daemon);
	for (const [file, exitCode, pattern] of [
		['device.tar', 6, /a character device/],
		['fifo.tar', 6, /a FIFO/],
		['hidden.tar', 6, /\.hekafs/],
		['above.tar', 6, /outside the filesystem.*\.\.\/f/],
		['absolute.tar', 6, /outside the filesystem/],
		['way.tar', 6, /through a symbolic link/],
		['short.tar', 10, /it is truncated|Unexpected EOF/],
		['nonsense.tar.zst', 10, /damaged or not an archive/],
		['empty.tar.gz', 10, /damaged or not an archive/],
		['cut.tar.zst', 10, /damaged or not an archive/],
		['flipped.tar.zst', 10, /damaged or not an archive/],
		['missing.tar', 2, /cannot read .*missing\.tar/],
	] as const) {
		const refused = await daemon.hfs('restore', at(file), '--delete', '--yes');
		t.is(refused.exitCode, exitCode, `${file}: ${refused.stdout}${refused.stderr}`);
		t.regex(refused.stderr, pattern, file);
	}
	t.is(await describeTree(daemon), before);
	t.false(existsSync('/etc/f'));
	t.deepEqual(
		readdirSync(daemon.directory).filter(name => name.startsWith('before-restore')),
		[],
	);
});

nativeTest(
	[...NEEDS, 'age'],
	'each recipient can restore an encrypted backup, and no plain text is stored',
	async t => {
		await using daemon = await startPopulatedDaemon(t);
		const at = (name: string): string => path.join(daemon.directory, name);
		const createKey = async (name: string): Promise<string> => {
			await daemon.exec(['age-keygen', '-o', at(name)]);
			return (await daemon.exec(['age-keygen', '-y', at(name)])).stdout.trim();
		};
		const [first, second] = [
			await createKey('first'),
			await createKey('second'),
			await createKey('stranger'),
		];
		writeFileSync(at('recipients'), `${second}\n`);
		const [file, before] = [at('all.tar.zst.age'), await describeTree(daemon)];
		const backup = await daemon.hfs('backup', file, '--encrypt', first, '--encrypt', at('recipients'));
		t.is(backup.exitCode, 0, backup.stderr);
		writeFileSync(at('cut.tar.zst.age'), readFileSync(file).subarray(0, -100));
		for (const [args, exitCode, pattern] of [
			[['backup', at('plain.tar.zst'), '--encrypt', first], 2, /must end in \.age/],
			[['backup', at('plain.tar.age')], 2, /--encrypt is missing/],
			[['backup', at('plain.tar.zst.age'), '--encrypt', 'age1wrong'], 1, /age failed: .*age1wrong/],
			[['restore', file], 2, /--identity is missing/],
			[['restore', file, '--identity', at('stranger')], 10, /cannot decrypt .*no identity matched/],
			[['restore', at('cut.tar.zst.age'), '--identity', at('first')], 10, /cannot decrypt/],
		] as const) {
			const refused = await daemon.hfs(...args);
			t.regex(refused.stderr, pattern);
			t.is(refused.exitCode, exitCode, refused.stderr);
		}
		t.deepEqual(
			readdirSync(daemon.directory).filter(name => name.startsWith('plain')),
			[],
		);
		for (const identity of [at('first'), at('second')]) {
			await daemon.shell('echo changed >"$1"/tenants/key');
			const restored = await daemon.hfs('restore', file, '--identity', identity, '--yes', '--json');
			t.is(restored.exitCode, 0, restored.stderr);
			t.is(omitReplacedTimes(await describeTree(daemon)), omitReplacedTimes(before));
			const {kept} = JSON.parse(restored.stdout) as {kept: string};
			const extract = 'age -d -i "$1" "$2" | tar --zstd -xO ./tenants/key';
			t.is((await daemon.exec(['sh', '-c', extract, 'sh', identity, kept])).stdout, 'changed\n');
		}
	},
);

soakTest(NEEDS, 'a backup waits for a file that is being rewritten', async t => {
	await using daemon = await startPopulatedDaemon(t);
	const writer = spawn('sh', [
		'-c',
		'while :; do { sleep 0.2; echo first; echo last; } >"$1"/busy; echo; done',
		'sh',
		daemon.mountpoint,
	]);
	try {
		const file = path.join(daemon.directory, 'busy.tar.zst');
		await once(writer.stdout, 'data');
		const backup = await daemon.hfs('backup', file, '--json');
		t.is(backup.exitCode, 0, backup.stderr);
		t.like(JSON.parse(backup.stdout), {consistent: true});
		t.is((await daemon.exec(['tar', '-xOf', file, './busy'])).stdout, 'first\nlast\n');
	} finally {
		writer.kill('SIGKILL');
	}
});

soakTest(
	NEEDS,
	'backup and restore report a full disk, missing permission, a missing program or a bad path, and clean up',
	async t => {
		await using daemon = await startPopulatedDaemon(t);
		const full = path.join(daemon.directory, 'full');
		mkdirSync(full);
		await daemon.exec(['mount', '-t', 'tmpfs', '-o', 'size=1m', 'none', full]);
		try {
			const refused = await daemon.hfs('backup', path.join(full, 'a.tar.zst'));
			t.is(refused.exitCode, 7, refused.stderr);
			t.regex(refused.stderr, /no space/);
			t.deepEqual(readdirSync(full), []);
			const file = path.join(daemon.directory, 'a.tar.gz');
			t.is((await daemon.hfs('backup', file)).exitCode, 0);
			await daemon.shell('echo changed > "$1"/tenants/key');
			const before = await describeTree(daemon);
			const kept = await daemon.hfs('restore', file, '--yes', '--keep', full);
			t.is(kept.exitCode, 7, kept.stderr);
			const unpacking = await daemon.exec([
				'env',
				`TMPDIR=${full}`,
				...daemon.hfsCommand('restore', file, '--yes'),
			]);
			t.is(unpacking.exitCode, 7, unpacking.stderr);
			t.regex(unpacking.stderr, /not enough space to extract/);
			t.deepEqual(readdirSync(full), []);
			t.is(await describeTree(daemon), before);
		} finally {
			await daemon.exec(['umount', full]);
		}
		const cases: ReadonlyArray<
			readonly [prefix: readonly string[], file: string, exitCode: number, message: RegExp]
		> = [
			[asNobody, path.join(daemon.directory, 'b.tar.gz'), 7, /no permission/],
			[[], path.join(daemon.directory, 'nowhere', 'b.tar.gz'), 6, /cannot write/],
			[[], path.join(daemon.mountpoint, 'b.tar.gz'), 6, /is inside the filesystem/],
			[[], path.join(daemon.directory, 'b.zip'), 2, /does not have an archive extension/],
		];
		for (const [prefix, file, exitCode, pattern] of cases) {
			const refused = await daemon.exec([...prefix, ...daemon.hfsCommand('backup', file)]);
			t.is(refused.exitCode, exitCode, refused.stderr);
			t.regex(refused.stderr, pattern);
		}
		t.is((await daemon.hfs('restore', 'a@1234', '--delete')).exitCode, 2);
		t.deepEqual(
			readdirSync(daemon.directory).filter(name => /\.part$|^b\./.test(name)),
			[],
		);
	},
);
