/** `hfs_config apply`, `edit`, `undo` and `init --from` on one daemon. */
import {readFileSync, writeFileSync} from 'node:fs';
import {join} from 'node:path';
import {type ExecutionContext} from 'ava';
import {LIST_TREE} from '../support/clients/tree-listing.ts';
import {LocalDaemon} from '../support/daemon/local-daemon.ts';
import {PluginFolder} from '../support/daemon/plugin-folder.ts';
import {repositoryPath} from '../support/programs.ts';
import {nativeTest, soakTest} from '../support/requirements.ts';
import {waitFor} from '../support/wait-for.ts';

/** `u::rw,u:1000:r,g::-,m::r,o::-` in the format of linux/posix_acl_xattr.h. */
const ACL_HEX = '0200000001000600ffffffff02000400e803000004000000ffffffff10000400ffffffff20000000ffffffff';
const NEEDS = ['root', 'fuse', 'attr'] as const;

/**
 * Starts a daemon. The returned `sh` checks a script's exit code and returns its output. The script runs in a directory
 * with the mount point `mnt` and an empty `src`, and has the command `hfs`.
 */
const start = async (
	t: ExecutionContext,
	daemon: LocalDaemon,
	flags: Readonly<Record<string, string>> = {},
) => {
	const running = await daemon.start({'--validator-timeout': '5', ...flags});
	writeFileSync(join(daemon.directory, 'hfs'), `#!/bin/sh\nexec ${daemon.hfsCommand().join(' ')} "$@"`, {
		mode: 0o755,
	});
	const sh = async (script: string, exitCode = 0): Promise<string> => {
		const result = await daemon.shell(
			`set -e; exec 2>&1; umask 022; cd ${daemon.directory}; export PATH="$PWD:$PATH" TMPDIR="$PWD"; ${script}`,
		);
		t.is(result.exitCode, exitCode, `${script}\n${result.stdout}${running.output()}`);
		return result.stdout;
	};
	const json = async (script: string, exitCode = 0) =>
		JSON.parse(await sh(`${script} --json 2>stderr`, exitCode)) as {id: string; digest: string};
	await sh('mkdir src');
	await waitFor(
		async () =>
			(JSON.parse((await daemon.hfs('status', '--json')).stdout) as {history: {since: unknown}}).history
				.since !== null,
		{what: 'the history has begun'},
	);
	return {sh, json};
};

soakTest(NEEDS, 'apply changes only the files that differ, and their access only on request', async t => {
	await using daemon = new LocalDaemon();
	const {sh, json} = await start(t, daemon);
	await sh(`mkdir mnt/p mnt/p/.git src/.git; touch src/.git/HEAD mnt/p/extra; echo same | tee src/same >mnt/p/same
		echo old >mnt/p/key; chown 12:34 mnt/p/key; chmod 600 mnt/p/key; setfattr -n user.note -v kept mnt/p/key
		echo new | tee src/key >src/tool; chown 56:78 src/key src/tool; chmod 777 src/tool`);
	const [IDENTITY, ACCESS] = ['stat -c "%i %y %z" mnt/p/same', 'stat -c "%a %u:%g" mnt/p/key mnt/p/tool'];
	const identity = await sh(IDENTITY);
	t.regex(await sh('hfs apply src p', 2), /^replace p\/key \(private content\)\ncreate[^]*--yes/);
	t.like(await json('hfs apply src p --yes'), {
		changes: [
			{what: 'replace', path: 'p/key'},
			{what: 'make', path: 'p/tool'},
		],
		hooks: [],
		rollback: null,
	});
	t.is(await sh(ACCESS), '600 12:34\n755 0:0\n');
	t.is(await sh('cat mnt/p/key mnt/p/extra; ls -A mnt/p/.git'), 'new\n');
	t.regex(await sh('hfs apply src p'), /^Nothing to change/);
	t.regex(await sh('hfs apply src p --yes --perms', 6), /p\/key: 600 -> 644/);
	await sh('hfs apply src p --yes --perms --widen');
	t.is(await sh(ACCESS), '644 12:34\n777 0:0\n');
	await sh('chmod 400 src/key; hfs apply src p --yes --owner --delete');
	t.is(await sh(ACCESS), '644 56:78\n777 56:78\n');
	t.is(
		await sh('LC_ALL=C ls -A mnt/p; getfattr --only-values -n user.note mnt/p/key'),
		'.git\nkey\nsame\ntool\nkept',
	);
	t.is(await sh(IDENTITY), identity);
});

nativeTest(
	NEEDS,
	'an archive is applied as one log entry, which undo reverts unless its files have changed',
	async t => {
		await using daemon = new LocalDaemon();
		const {sh, json} = await start(t, daemon);
		const ODD = String.raw`"$(printf 'odd\n\205\377')"`;
		await sh(`cd src; mkdir d; echo one | tee a d/f >${ODD}; ln -s a link; cp -a . ../first
		git init -q; git add .; git -c user.name=t -c user.email=t@example.org commit -qm first`);
		const first = await json('umask 077; git -C src archive HEAD | hfs apply - deep/p --yes');
		t.is(await sh('diff -r --no-dereference first mnt/deep/p; stat -c %a mnt/deep/p'), '755\n');
		t.regex(await sh(`hfs log --id ${first.id}`), / mkdir deep\/p\/d\n.* create deep\/p\/d\/f\n/);
		t.regex(await sh('hfs log deep/p/d/f'), / apply deep\/p \(7 changes, /);
		await sh(`cd src; rm -r d; echo two | tee a b d >${ODD}; tar -czf ../second.tgz .`);
		const output = await sh(
			'SUDO_USER=alice hfs apply second.tgz deep/p --yes --diff --delete -m "second release"',
		);
		t.regex(output, /^-one\n\+two$/m);
		await sh('rm -r src/.git; diff -r --no-dereference src mnt/deep/p');
		t.regex(
			await sh('hfs log'),
			/^.* apply deep\/p .*\n.* alice@\S+ apply deep\/p \(5 changes, ID \w+\): second release\n$/,
		);
		await sh(`echo later | tee first/other >mnt/deep/p/other; hfs ${/undo \w{12}/.exec(output)![0]} --yes`);
		await sh('diff -r --no-dereference first mnt/deep/p');
		await sh('rm mnt/deep/p/other; cd mnt/deep/p; echo ONE >a; touch d/f d/added');
		t.regex(await sh(`hfs undo ${first.id} --yes`, 3), /skipping deep\/p\/a: /);
		t.is(await sh('cd mnt/deep/p; cat a; find . | LC_ALL=C sort'), 'ONE\n.\n./a\n./d\n./d/added\n');
		t.regex(await sh(`hfs undo ${first.id} --yes`, 6), /deep\/p\/a, .* changed since[^]*--force/);
		await sh(`hfs undo ${first.id} --yes --force; test ! -e mnt/deep`);
		await sh('hfs apply first deep/p --yes; chmod +x first/a; hfs apply first deep/p --yes');
		t.is(await sh('stat -c %a mnt/deep/p/a'), '755\n');
		await sh('umask 077; tar -C first -cJ d/f | hfs apply - q --yes');
		t.is(await sh('stat -c %a mnt/q/d'), '755\n');
		await sh(`echo secret >first/d/new.key; echo '*.key 0640 12 34' >first/.hekafs-access`);
		const declared = await daemon.pauseAt(
			'commit:staged',
			async () => sh('tar -C first -c . | hfs apply - q --yes --owner'),
			async () => {
				const copies = await sh(
					'grep -rlx secret backing hekafs-restore-* | xargs stat -c "%a %u:%g" | sort',
				);
				// The extracted archive, which has the mode of the source, is gone by now.
				t.is(copies, '640 12:34\n640 12:34\n');
				t.is(await sh('stat -c %a hekafs-restore-* | uniq'), '700\n');
			},
		);
		t.notRegex(declared, /secret/);
		t.is(await sh('stat -c "%a %u:%g" mnt/q/d/new.key'), '640 12:34\n');
	},
);

soakTest(NEEDS, 'a bad archive or a full disk changes nothing, and no symlink is followed', async t => {
	await using daemon = new LocalDaemon();
	t.is((await daemon.exec(['mount', '-t', 'tmpfs', '-o', 'size=4g', 'none', daemon.backing])).exitCode, 0);
	await using _disk = {
		[Symbol.asyncDispose]: async () => {
			await daemon.exec(['umount', '-l', daemon.backing]);
		},
	};
	const {sh} = await start(t, daemon);
	await sh(`mkdir outside mnt/p src/d; echo theirs >outside/f; ln -s "$PWD/outside" mnt/p/d; ln -s "$PWD/outside/f" mnt/p/f
		echo new | tee src/f >src/d/f; head -c 3M /dev/zero >src/large; tar -C src -cf all.tar f large`);
	await sh('mount -o remount,size=2m backing');
	const before = await sh(LIST_TREE);
	for (const [command, exitCode, message] of [
		['head -c 3000 all.tar | hfs apply - p', 10, /standard input.*damaged/],
		['tar -C src -Pc --transform s,^,../, f | hfs apply - p', 6, /outside.*\.\.\/f/],
		['mkdir empty; hfs apply empty p --delete', 6, /source is empty/],
		['hfs apply src p/d', 6, /p\/d is not a directory/],
		['hfs apply src p/d/below', 6, /p\/d is not a directory/],
		['hfs apply src p', 7, /Nothing was changed\. Free some space/],
	] as const)
		t.regex(await sh(`${command} --yes`, exitCode), message);
	t.is(await sh(LIST_TREE), before);
	t.is(await sh('ls backing/.hekafs/transactions'), '');
	await sh('mount -o remount,size=4g backing; hfs apply src p --yes; diff -r --no-dereference src mnt/p');
	t.is(await sh('ls outside; cat outside/f'), 'f\ntheirs\n');
});

nativeTest(
	NEEDS,
	'only one of two inits succeeds, and apply conflicts only with changes in its path',
	async t => {
		await using daemon = new LocalDaemon();
		const {sh, json} = await start(t, daemon);
		t.regex(await sh('hfs init --from src', 6), /is empty/);
		await sh(
			`mkdir acl; touch acl/key; setfattr -n system.posix_acl_access -v 0x${ACL_HEX} acl/key; tar --acls -cf acl.tar acl`,
		);
		for (const command of ['init --from acl', 'apply acl p --owner --yes', 'apply acl.tar p --perms --yes'])
			t.regex(await sh(`hfs ${command}`, 6), /acl\/key.* has an ACL/);
		await sh(
			'mkdir -m 2751 src/p; echo one >src/p/f; chmod 660 src/p/f; ln -s f src/p/link; chown -hR 12:34 src/p',
		);
		const race = async (script: string, exitCode: number, other: string): Promise<string> =>
			daemon.pauseAt(
				'commit:staged',
				async () => sh(script, exitCode),
				async () => sh(other),
			);
		t.regex(await race('hfs init', 6, 'hfs init --from src'), /already populated/);
		t.is(await sh(LIST_TREE), await sh(`set src; ${LIST_TREE}`));
		const {digest} = await json('echo two >src/p/f; hfs apply src/p p --dry-run');
		const apply = `hfs apply src/p p --yes --if-match ${digest}`;
		t.regex(await race(apply, 6, 'mkdir mnt/p/added'), /p\/added changed since[^]*mkdir/);
		t.regex(await sh(apply, 6), /changed since it had the digest/);
		t.is(await sh('rmdir mnt/p/added; cat mnt/p/f'), 'one\n');
		await race(apply, 0, 'mkdir mnt/elsewhere');
		t.is(await sh('cat mnt/p/f'), 'two\n');
		const excluding = `hfs apply src/p p --delete --exclude '*.pid' --exclude /run/`;
		const approved = await json(`echo three >src/p/f; echo 1 >mnt/p/a.pid; ${excluding} --dry-run`);
		await race(
			`echo 2 >>mnt/p/a.pid; ${excluding} --yes --if-match ${approved.digest}`,
			0,
			'echo 3 >>mnt/p/a.pid; mkdir mnt/p/run',
		);
		t.is(await sh('cat mnt/p/f mnt/p/a.pid; rm -r mnt/p/a.pid mnt/p/run'), 'three\n1\n2\n3\n');
		const {id} = await json(`mkdir src/p/d; touch src/p/d/f; ${excluding} --yes`);
		await sh(`touch mnt/p/d/b.pid; hfs undo ${id} --yes --force`);
		t.is(await sh('ls mnt/p/d; rm -r src/p/d mnt/p/d'), 'b.pid\n');
		t.regex(await sh('hfs apply src "$PWD/mnt/" --delete --dry-run', 6), /--no-preserve-root/);
		const limited = 'hfs apply src . --delete --no-preserve-root --dry-run --max-delete';
		t.regex(await sh(`${limited} 0`, 6), /remove 1 entry, but --max-delete is 0:\s+elsewhere/);
		t.regex(await sh(`${limited} 1`), /^1 change would be made/m);
		const swap = `echo four | hfs apply - p/f --yes --if-match ${(await sh('sha256sum mnt/p/f')).slice(0, 64)}`;
		await race(swap, 0, 'touch mnt/p/other');
		await sh(swap, 6);
		t.is(await sh('cat mnt/p/f; stat -c "%a %u" mnt/p/f'), 'four\n660 12\n');
		const created = await json('echo one | hfs apply - new/f --file --yes --if-match absent');
		await sh(`grep -q one mnt/new/f; hfs undo ${created.id} --yes; test ! -e mnt/new`);
	},
);

nativeTest(NEEDS, 'unprivileged validators see the proposed tree, and all rejections are listed', async t => {
	await using daemon = new LocalDaemon();
	const folder = new PluginFolder(daemon);
	folder.validator(
		'module.mjs',
		['p/a'],
		`const b = fs.readFileSync(file.root + '/p/b', 'utf8').trim();
		if (b !== String(file.content).trim()) return [process.getuid(), b, ...fs.readdirSync(file.root + '/p')].join(' ');`,
		"import * as fs from 'node:fs';",
	);
	folder.file(
		'command',
		'#!/bin/sh\n# hekafs-paths: p/b\ncd "$HEKAFS_ROOT"; echo $(id -u; cat p/a public private 2>&-); cmp -s - p/a',
		0o755,
	);
	folder.file(
		'site',
		'#!/bin/sh\n# hekafs-paths: etc/web/\ncd "$HEKAFS_ROOT/$1" && cat main on/* >/dev/null && ! grep typo main on/*',
		0o755,
	);
	folder.validator('each.mjs', ['users/*/'], 'return `${file.path} has ${file.content.length} bytes`;');
	const {sh} = await start(t, daemon, folder.flags);
	await sh(`echo public >mnt/public; echo secret >mnt/private; chmod 600 mnt/private
		echo one | tee src/a src/b >src/removed; hfs apply src p --yes`);
	const output = await sh(
		'rm src/removed; echo two >src/a; echo three >src/b; hfs apply src p --yes --delete',
		6,
	);
	t.regex(output, /p\/a: the validator module.*: 65529 three a b$/m);
	t.regex(output, /p\/b: the validator command.*: 65529 two public$/m);
	t.is(await sh('cat mnt/p/*'), 'one\n'.repeat(3));

	// Validators of directories.
	t.regex(
		await sh('hfs apply src users/a --yes', 6),
		/rejected:\n {2}users\/a\/: .*: users\/a\/ has 0 bytes\n +Nothing/,
	);
	// The validator must be able to reach the old files through the mount.
	await sh(`chmod 755 .; mkdir -p web/on; cd web; echo good | tee main a b >c; echo typo >bad; ln -s ../a on/a
		ln -s mnt/etc/web ../alias; ln -s "$OLDPWD/mnt/etc/web/b" on/b; ln -s "$OLDPWD/alias/c" on/c
		ln -s loop ../loop; ln -s "$OLDPWD/loop" unused`);
	const APPLY = 'hfs apply next etc/web --yes --delete';
	const change = (script: string): string => `rm -rf next; cp -a web next; (cd next; ${script}); ${APPLY}`;
	const id = /undo (\w{12})/.exec(await sh(change('true')))![1]!;
	const before = await sh(LIST_TREE);
	for (const [script, message] of [
		[change('rm main'), /main: No such file/],
		[change('ln -s ../bad on/bad'), /on\/bad:typo/],
		[change('echo typo >b'), /on\/b:typo/],
		[change('rm c'), /on\/c: No such file/],
		[change('chmod 700 on; echo typo >a') + ' --perms', /on\/a:typo/],
		['VISUAL="sed -i s/good/typo/" hfs edit etc/web/a', /on\/a:typo/],
		[`hfs undo ${id} --yes --force`, /etc\/web\/: the validator site rejects/],
		['hfs validate web/bad --as etc/web/b', /rejected by site: on\/b:typo/],
	] as const)
		t.regex(await sh(script, 6), message);
	t.is(await sh(LIST_TREE), before);
	t.regex(await sh('hfs validate mnt/etc/web/b'), /accepted by site/);
	// A rejected directory stays with its parent, and the other changes are made.
	await sh('mkdir -p old/p; tar -C old -cf old.tar .');
	const restored = await sh('hfs restore old.tar --delete --inexact --yes', 3);
	t.regex(restored, /etc\/web\/: the validator site/);
	t.notRegex(restored, /^remove +etc/m);
	t.is(await sh('ls mnt/p; cat mnt/etc/web/main'), 'good\n');
	// Neither a plain write nor a change elsewhere runs the validator.
	await sh('cp web/bad mnt/etc/web/main; hfs apply src etc/other --yes; cp web/main mnt/etc/web/main');
});

nativeTest(NEEDS, 'each command gives a replaced file an mtime in a later second', async t => {
	await using daemon = new LocalDaemon();
	const folder = new PluginFolder(daemon);
	folder.file(
		'hooks.d/reload',
		`#!/bin/sh\n# hekafs-paths: p/*\n# hekafs-delay: 0\ncd "$HEKAFS_ROOT"; [ -e p/zone ] || exit 0
		stat -c %Y p/zone >>${daemon.directory}/times; ! grep bad p/zone`,
		0o755,
	);
	const {sh, json} = await start(t, daemon, folder.flags);
	await sh('echo 1 >src/zone; hfs apply src p --yes; hfs backup first.tar');
	const {id} = await json('echo 2 >src/zone; hfs apply src p --yes');
	await sh(`hfs undo ${id} --yes`);
	// From here on, the clock is never ahead of the former mtime.
	await sh(
		'touch -d tomorrow mnt/p/zone; stat -c %Y mnt/p/zone >>times; echo 3 >src/zone; hfs apply src p --yes',
	);
	await sh('echo bad >src/zone; hfs apply src p --yes', 1);
	await sh('hfs restore first.tar --yes; hfs restore p/zone@-1 --yes');
	t.is(await sh('cat mnt/p/zone'), '3\n');
	// A retry of the failed hook repeats a line.
	t.is(await sh('uniq times | sort -cnu; uniq times | wc -l'), '9\n');
});

soakTest(NEEDS, '--wait reports a hook that succeeds, fails or does not end in time', async t => {
	await using daemon = new LocalDaemon();
	const folder = new PluginFolder(daemon);
	folder.file(
		'hooks.d/reload',
		'#!/bin/sh\n# hekafs-paths: p/*\ncd "$HEKAFS_ROOT"; [ ! -e p ] || . p/action',
		0o755,
	);
	const {sh, json} = await start(t, daemon, folder.flags);
	const apply = (action: string): string => `echo ${action} >src/action; hfs apply src p --yes`;
	t.regex(await sh(`${apply('true')} --wait`), /reload: ok$/m);
	t.like(await json(apply('false'), 1), {
		hooks: [{result: 'failed'}],
		rollback: {hooks: [{result: 'ok'}]},
	});
	t.is(await sh('cat mnt/p/action'), 'true\n');
	await sh(`${apply('false')} --no-rollback`, 1);
	t.regex(await sh('hfs apply src p --wait', 1), /^Nothing to change.*\n.*reload: failed/);
	await sh(`${apply('true')} --wait`);
	t.regex(await sh('hfs apply src p --wait'), /^Nothing to change.*\n.*reload: ok$/m);
	// The hook interrupts the wait.
	const interrupt = `'kill -TERM $(cat ${daemon.directory}/apply.pid)'`;
	t.regex(
		await sh(`echo ${interrupt} >src/action; echo $$ >apply.pid; exec hfs apply src p --yes`, 1),
		/interrupted by SIGTERM; the change was rolled back$/m,
	);
	t.is(await sh('cat mnt/p/action'), 'true\n');
	// The history cannot restore a file of this size, and the reader of the output ends early.
	await sh('mkdir -m 700 mnt/p/d; head -c 20M /dev/zero >mnt/p/d/large; ln -s d mnt/p/link; touch src/d');
	const before = await sh(LIST_TREE);
	await sh(`${apply('false')} --delete | sed /Committed/q; rm src/d`);
	t.is(await sh(LIST_TREE), before);
	t.regex(await sh('hfs log -n 1'), /rollback of/);
	await sh(
		`echo 1 >src/new; ${apply('true')} --dry-run; echo apply | script -qec 'tar -cC src . | hfs apply - p --wait' /dev/null; test -e mnt/p/new`,
	);
	t.regex(
		await sh(`${apply('sleep 600')} --no-rollback --timeout 1s`, 1),
		/no result in time\n.*stays in place/,
	);
	t.is(await sh('cat mnt/p/action'), 'sleep 600\n');
});

nativeTest(
	[...NEEDS, 'haproxy'],
	"the guide's haproxy validator checks the new files behind absolute paths, also before a hook",
	async t => {
		await using daemon = new LocalDaemon();
		const folder = new PluginFolder(daemon);
		const guide = readFileSync(join(repositoryPath, 'docs/guides/PLUGINS.md'), 'utf8');
		const validator = /#!\/bin\/sh\n# hekafs-paths: haproxy\/\n[^`]*/.exec(guide)![0];
		folder.file('haproxy', validator.replaceAll('/etc/hekafs', daemon.mountpoint), 0o755);
		folder.file(
			'hooks.d/reload',
			`#!/bin/sh\n# hekafs-paths: haproxy/*.cfg\n# hekafs-delay: 0\necho >>${daemon.directory}/runs`,
			0o755,
		);
		folder.validator(
			'peek.mjs',
			['outer/own/'],
			`const read = name => { try { return fs.readFileSync('${daemon.mountpoint}/' + name).length; } catch ({code}) { return code; } };
			return ['outer/own/key', 'outer/beside', 'haproxy/keys/site.pem', 'large'].map(read).join(' ');`,
			"import * as fs from 'node:fs';",
		);
		const {sh} = await start(t, daemon, folder.flags);
		const APPLY = 'hfs apply src haproxy --yes --wait';
		await sh(`chmod 755 .; mkdir -m 700 src/keys
			openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=a -keyout key -out certificate
			cat certificate key >src/keys/site.pem; chmod 600 src/keys/site.pem
			printf 'listen a\\n mode http\\n bind 127.0.0.1:1 ssl crt %s\\n' "$PWD/mnt/haproxy/keys/site.pem" >src/a.cfg
			${APPLY} --perms`);
		t.is(await sh('stat -c "%a %u" mnt/haproxy/keys/site.pem; wc -l <runs'), '600 0\n1\n');
		t.regex(await sh(`cp certificate src/keys/site.pem; ${APPLY}`, 6), /the validator haproxy rejects/);

		await sh('echo nonsense >mnt/haproxy/b.cfg');
		await waitFor(
			async () =>
				/reload failed .*the validator haproxy rejects haproxy\/.*b\.cfg/.test(
					(await daemon.hfs('plugins')).stdout,
				),
			{what: 'the hook is not started'},
		);
		t.is(await sh('wc -l <runs'), '1\n');
		t.regex(await sh('rm mnt/haproxy/b.cfg; hfs run-hook reload'), /reload: ok/);

		await sh(`mkdir -m 700 mnt/outer; echo >mnt/outer/beside; head -c 5000000 /dev/zero >mnt/large
			mkdir own; echo 123 >own/key; chmod 600 own/key`);
		t.regex(await sh('hfs apply own outer/own --yes --perms', 6), /: 4 EACCES EACCES 5000000$/m);
	},
);

nativeTest(NEEDS, 'log, log --user and history name the login user, and a backup resets its age', async t => {
	await using daemon = new LocalDaemon();
	const {sh} = await start(t, daemon);
	await sh(`mkdir mnt/p; echo 1 >mnt/p/f; echo 2 >src/f; SUDO_USER=daemon hfs apply src p --yes
		sh -c 'echo 1 >/proc/self/loginuid; echo 3 | tee mnt/p/f; echo 4 >src/f; hfs apply src p --yes'`);
	t.deepEqual((await sh('hfs history p/f')).match(/\w+(?=@\w)/g)?.toSorted(), [
		'daemon',
		'daemon',
		'daemon',
		'root',
	]);
	const byUser = await sh('hfs log --user daemon');
	t.regex(byUser, /daemon@\S+ apply[^]* daemon tee\[[^]*daemon@\S+ apply/);
	t.notRegex(byUser, / root /);
	t.notRegex(await sh('hfs log --user root'), /apply|tee/);

	const AGE = /^hekafs_backup_age_seconds \d\d?$/m;
	t.notRegex(await sh('cat mnt/.hekafs/metrics'), AGE);
	await sh('hfs backup "$PWD/backup.tar"');
	await waitFor(async () => AGE.test((await daemon.shell('cat "$1"/.hekafs/metrics')).stdout), {
		what: 'the metrics have the age of the backup',
	});
});

nativeTest(NEEDS, 'edit preserves the work after a rejection and a conflict', async t => {
	await using daemon = new LocalDaemon();
	const folder = new PluginFolder(daemon);
	folder.validator('typo.mjs', ['a'], "if (String(file.content).includes('typo')) return 'has a typo';");
	const {sh} = await start(t, daemon, folder.flags);
	/** Runs `edit` on a terminal, and answers one question. Each start of the editor runs the next of `sessions`. */
	const edit = async (answer: string, exitCode: number, ...sessions: string[]): Promise<string> => {
		writeFileSync(
			join(daemon.directory, 'editor'),
			sessions.map(each => `sed -i 1d editor; ${each}; exit\n`).join(''),
		);
		return sh(`echo ${answer} | VISUAL='sh editor' script -qec 'hfs edit a new/b' /dev/null`, exitCode);
	};
	await sh('seq 5 >mnt/a; chmod 640 mnt/a');
	t.regex(
		await edit('y', 0, 'sed -i s/1/typo/ $1; echo b >$2', 'sed -i s/typo/fixed/ $1'),
		/has a typo[^]*Edit again/,
	);
	t.regex(
		await edit('y', 0, 'sed -i s/2/mine/ $1; sed -i s/5/theirs/ mnt/a', 'sed -i s/3/merged/ $1'),
		/a changed since[^]*Merge/,
	);
	t.regex(await sh(`VISUAL='sed -i "1i<<<<<<< yours"' hfs edit new/b`, 6), /still has conflict markers/);
	await sh('rm -r hekafs-edit-*');
	const declined = await edit('n', 6, 'echo typo >$1');
	t.is(await sh('cat mnt/a mnt/new/b; stat -c %a mnt/a'), 'fixed\nmine\nmerged\n4\ntheirs\nb\n640\n');
	t.is(
		await sh(`cat ${/your copies are in (\S+)/.exec(declined)![1]!}/a; stat -c %a hekafs-edit-*`),
		'typo\n700\n',
	);
});

nativeTest(NEEDS, 'apply warns of a FIFO, and undo brings back a tree beyond the history limit', async t => {
	await using daemon = new LocalDaemon();
	const {sh, json} = await start(t, daemon, {'--history-limit': '1'});
	await sh(
		'mkdir mnt/p; mkfifo mnt/p/fifo; touch src/new; for i in 1 2 3; do yes $i | head -c 12M >mnt/p/$i; done',
	);
	const sums = await sh('cksum mnt/p/?; hfs history p/3 >/dev/null');
	t.regex(await sh('hfs apply src p --delete', 2), /warning: p\/fifo is a FIFO[^]*confirmation required/);
	const {id} = await json('hfs apply src p --delete --yes');
	// These versions exceed the limit, so the history is pruned.
	await sh('for i in 1 2 3 4; do head -c 512K /dev/urandom >mnt/busy; done');
	await waitFor(async () => (await sh('hfs history busy --json')).trim().split('\n').length < 4, {
		what: 'the history is pruned',
	});
	t.regex(await sh(`hfs undo ${id} --yes`, 3), /skipping p\/fifo/);
	t.is(await sh('cksum mnt/p/*'), sums);
});
