/** Reading the source of `apply` and `init --from`, and planning the changes. */
import {execFileSync} from 'node:child_process';
import {chmodSync, mkdirSync, readFileSync, writeFileSync} from 'node:fs';
import {join} from 'node:path';
import test from 'ava';
import {extractSource} from '../../../../src/cli/files/apply-source.ts';
import {applyAccessRules} from '../../../../src/deploy/plan/access-rules.ts';
import {planApply} from '../../../../src/deploy/plan/apply-plan.ts';
import {requireNoAcls, scanSource, scanTarget} from '../../../../src/deploy/plan/apply-scan.ts';
import {UnpackDirectory} from '../../../../src/store/backup/unpack-directory.ts';
import {cstring} from '../../../../src/system/posix/libc.ts';
import {lsetxattr} from '../../../../src/system/posix/xattr.ts';
import {assumeBytePath} from '../../../../src/system/util/byte-path.ts';
import {directory, plan, prepare, WHOLE} from '../../../support/apply-plans.ts';
import {testWithProgram} from '../../../support/with-program.ts';

const {signal} = new AbortController();

test('a new file is copied with the content that was searched for secrets', async t => {
	const cwd = prepare(t, 'echo public >src/f');
	const [root, top] = [join(cwd, 'root'), assumeBytePath('p')];
	const source = await scanSource(join(cwd, 'src'), {root, top}, signal);
	const current = await scanTarget(root, top, signal);
	const scanVisible = async () => {
		writeFileSync(join(cwd, 'src/f'), '{"password": "s3cr3t!"}');
		return Promise.resolve(current);
	};
	using copies = new UnpackDirectory(cwd);
	await planApply(source, {root, current, scanVisible}, {}, copies, signal);
	t.is(readFileSync(join(copies.tree, 'p/f'), 'utf8'), 'public\n');
});

test('rejects a special file and a missing directory', async t => {
	const source = directory(t);
	execFileSync('mkfifo', [join(source, 'grün')]);
	await t.throwsAsync(scanSource(source, WHOLE, signal), {
		code: 'HEKAFS_REFUSED',
		message: /grün is not a regular file/,
	});
	await t.throwsAsync(scanSource(join(source, 'missing'), WHOLE, signal), {code: 'HEKAFS_USAGE'});
});

for (const name of ['.hekafs', '.meta', '.glusterfs'])
	test(`rejects ${name} only at the top level of the filesystem`, async t => {
		const source = directory(t);
		mkdirSync(join(source, name));
		await t.throwsAsync(scanSource(source, WHOLE, signal), {
			code: 'HEKAFS_REFUSED',
			message: /reserved name/,
		});
		t.true(
			(await scanSource(source, {...WHOLE, top: assumeBytePath('sub')}, signal)).entries.has(
				assumeBytePath(name),
			),
		);
	});

/** Returns a script that writes the archive `a`, whose member `f` has the given pax headers. */
const packWithHeaders = (headers: Readonly<Record<string, string>>): string => `python3 -c 'import tarfile
with tarfile.open("a", "w", format=tarfile.PAX_FORMAT) as archive:
	member = tarfile.TarInfo("f"); member.pax_headers = ${JSON.stringify(headers)}; archive.addfile(member)'`;

for (const [title, script] of Object.entries({
	'a first name that resembles bzip2': 'touch BZh9 f; tar -cf a BZh9 f',
	'unknown pax keywords': packWithHeaders({hdrcharset: 'BINARY', 'LIBARCHIVE.creationtime': '1'}),
	'an extended attribute that cannot be set': packWithHeaders({'SCHILY.xattr.security.capability': 'x'}),
}))
	test.serial(`extracts an archive with ${title}`, async t => {
		using extracted = await extractSource(join(prepare(t, script), 'a'), signal);
		t.is(readFileSync(join(extracted.tree, 'f'), 'utf8'), '');
	});

test('rejects a reserved name after a member with a longer time', async t => {
	const cwd = prepare(t, 'touch -d @1.5 f; touch -d @1 .hekafs; tar -cf a --format=pax f .hekafs');
	await t.throwsAsync(extractSource(join(cwd, 'a'), signal), {code: 'HEKAFS_REFUSED'});
});

testWithProgram('pzstd', 'extracts an archive that begins with a skippable frame', async t => {
	using extracted = await extractSource(join(prepare(t, 'echo 1 >f; tar -c f | pzstd -q >a'), 'a'), signal);
	t.is(readFileSync(join(extracted.tree, 'f'), 'utf8'), '1\n');
});

for (const name of ['gzip', 'zstd', 'xz', 'bzip2']) {
	testWithProgram(name, `extracts an archive with ${name}, also if it is padded`, async t => {
		const cwd = prepare(t, `touch f; tar -c f | ${name} >a; cp a padded; truncate -s 200K padded`);
		for (const archive of ['a', 'padded']) {
			using extracted = await extractSource(join(cwd, archive), signal);
			t.is(readFileSync(join(extracted.tree, 'f'), 'utf8'), '');
		}
	});

	testWithProgram(name, `rejects a truncated archive with ${name}`, async t => {
		const cwd = prepare(t, `touch f; tar -c f | ${name} | head -c -4 >a`);
		await t.throwsAsync(extractSource(join(cwd, 'a'), signal), {message: /damaged/});
	});
}

test('tells the directories that an archive lists from their parents', async t => {
	const cwd = prepare(
		t,
		String.raw`cd src; mkdir -p d/e ' x' "$(printf 'odd\n\\101\377')"; touch -d @1.5 d/e; touch -d @1 odd* ' x'
		tar -cf ../a --format=pax --no-unquote ./d/e odd* ' x'`,
	);
	using extracted = await extractSource(join(cwd, 'a'), signal);
	t.deepEqual([...extracted.listed].map(String), ['d/e', 'odd\n\\101\xFF', ' x']);
});

test('takes no mode from a directory that an archive does not list', async t => {
	const cwd = prepare(t, 'mkdir -m 700 src/old src/listed; mkdir -m 750 root/p/old root/p/listed');
	const listed = new Set([assumeBytePath('listed')]);
	t.deepEqual(await plan(cwd, {perms: true}, {listed}), ['adjust p/listed 700']);
});

test('refuses an archive with an ACL only if its access is used', async t => {
	for (const keyword of ['SCHILY.acl.access', 'SCHILY.acl.default', 'SCHILY.xattr.system.posix_acl_access']) {
		const file = join(
			prepare(t, packWithHeaders({[keyword]: 'user::rw-,user:1000:r--,group::---,mask::r--,other::---'})),
			'a',
		);
		await t.throwsAsync(extractSource(file, signal, true), {
			code: 'HEKAFS_REFUSED',
			message: /^f in .* has an ACL/,
		});
		using _ignored = await extractSource(file, signal);
	}
	using _plain = await extractSource(
		join(prepare(t, packWithHeaders({'SCHILY.xattr.user.a': 'b'})), 'a'),
		signal,
		true,
	);
});

test('refuses a directory with an ACL', async t => {
	// u::rw,u:1000:r,g::-,m::r,o::- in the format of linux/posix_acl_xattr.h.
	const acl = '0200000001000600ffffffff02000400e803000004000000ffffffff10000400ffffffff20000000ffffffff';
	const cwd = prepare(t, 'touch src/key; ln -s ../src/key root/link');
	const [path, attribute] = [cstring(join(cwd, 'src/key')), cstring('system.posix_acl_access')];
	t.is(lsetxattr(path, attribute, Buffer.from(acl, 'hex')), 0);
	const check = async (name: string) => requireNoAcls(await scanSource(join(cwd, name), WHOLE, signal));
	await t.throwsAsync(check('src'), {code: 'HEKAFS_REFUSED', message: /src\/key has an ACL/});
	await t.notThrowsAsync(check('root'));
});

test('the executable bit follows the source, only for users who can read the file', async t => {
	const cwd = prepare(
		t,
		`cd src; touch on off same; chmod 775 on same; cd ../root/p; touch on off same
		chmod 640 on; chmod 755 off; chmod 744 same`,
	);
	t.deepEqual(await plan(cwd, {executability: true}), ['replace p/off 644', 'replace p/on 750']);
	t.deepEqual(await plan(cwd, {executability: false}), []);
});

test('--perms gives group and others more access only with --widen', async t => {
	const cwd = prepare(
		t,
		`cd src; touch key tool; chmod 664 key; chmod 755 tool; mkdir -m 711 d
		cd ../root/p; touch key tool; chmod 600 key; mkdir -m 700 d`,
	);
	await t.throwsAsync(plan(cwd, {perms: true}), {
		code: 'HEKAFS_REFUSED',
		message: /:\n {2}p\/d: 700 -> 711\n {2}p\/key: 600 -> 664$/,
	});
	t.deepEqual(await plan(cwd, {perms: true, widen: true}), [
		'replace p/key 664',
		'replace p/tool 755',
		'adjust p/d 711',
	]);
});

test('--delete needs --no-preserve-root for the root', async t => {
	const cwd = prepare(t, 'touch src/f root/f');
	await t.throwsAsync(plan(cwd, {delete: true}, {top: ''}), {
		code: 'HEKAFS_REFUSED',
		message: /whole filesystem/,
	});
	t.deepEqual(await plan(cwd, {delete: true, preserveRoot: false}, {top: ''}), ['remove p -']);
	t.deepEqual(await plan(cwd, {}, {top: ''}), []);
});

test('--max-delete counts removed files and directories', async t => {
	const cwd = prepare(t, 'mkdir root/p/d root/p/.git; touch root/p/d/f');
	for (const maxDelete of [0, 1])
		await t.throwsAsync(plan(cwd, {delete: true, maxDelete}), {
			code: 'HEKAFS_REFUSED',
			message: /remove 2 entries/,
		});
	t.deepEqual(await plan(cwd, {delete: true, maxDelete: 2}), ['remove p/d/f -', 'remove p/d -']);
});

test('excluded paths are neither copied nor removed, and keep their directories', async t => {
	const cwd = prepare(
		t,
		`mkdir src/run; mkfifo src/run/fifo src/fifo.pid; echo new | tee src/a.pid src/keep.pid >src/...
		cd root/p; mkdir -p run old/run status; touch a.pid keep.pid ... B.PID grün run/f old/run/f status/b.pid status/f`,
	);
	t.deepEqual(await plan(cwd, {delete: true}, {exclude: ['*.pid', '!keep.pid', '/run/', 'grün']}), [
		'replace p/... 644',
		'replace p/keep.pid 644',
		'remove p/status/f -',
		'remove p/old/run/f -',
		'remove p/old/run -',
		'remove p/old -',
		'remove p/B.PID -',
	]);
});

test('refuses to replace an excluded entry or its directory', async t => {
	const cwd = prepare(t, 'touch src/d; mkdir root/p/d; touch root/p/d/a.pid');
	for (const pattern of ['d/', '*.pid'])
		await t.throwsAsync(plan(cwd, {delete: true}, {exclude: [pattern]}), {
			message: /^p\/d is or contains an excluded/,
		});
});

test('declared modes apply at any depth, and the last line and the innermost file win', async t => {
	const cwd = prepare(
		t,
		String.raw`cd src; mkdir -p keys/old sub; touch a a.key keys/old/f sub/b.key sub/c.key; ln -s a link.key
		printf '# Secrets\r\n\r\n*.key 0600\r\nkeys/ 640\n/a.key 0400\n' >.hekafs-access; echo '/c.key 0440' >sub/.hekafs-access`,
	);
	t.deepEqual(await plan(cwd, {}, {exclude: ['.hekafs-access']}), [
		'make p/keys 750',
		'make p/keys/old 750',
		'make p/sub 755',
		'make p/a 644',
		'make p/a.key 400',
		'make p/keys/old/f 640',
		'make p/link.key 777',
		'make p/sub/b.key 600',
		'make p/sub/c.key 440',
	]);
});

test('a declared mode overrides --perms, the executable bit and an existing mode, but needs --widen', async t => {
	const cwd = prepare(
		t,
		`mkdir -m 2755 root/p/d; mkdir src/d; chmod 2755 src/d; touch src/d/f root/p/d/f; chmod 775 src/d/f
		echo 'd 0640' | tee src/.hekafs-access >root/p/.hekafs-access`,
	);
	for (const flags of [{}, {perms: true}, {executability: true}])
		t.deepEqual(await plan(cwd, flags), ['replace p/d/f 640', 'adjust p/d 2750']);
	chmodSync(join(cwd, 'root/p/d/f'), 0o600);
	await t.throwsAsync(plan(cwd, {}), {code: 'HEKAFS_REFUSED', message: /p\/d\/f: 600 -> 640$/});
	t.deepEqual(await plan(cwd, {widen: true}), ['replace p/d/f 640', 'adjust p/d 2750']);
});

test('declares users and groups by name or number, and each field separately', async t => {
	const cwd = prepare(t, String.raw`printf '* 0640 root 4321\nb - 1234\nc - - root\n' >src/.hekafs-access`);
	const {rules} = await scanSource(join(cwd, 'src'), WHOLE, signal);
	t.deepEqual(
		['a', 'b', 'c'].map(name =>
			applyAccessRules(rules!, assumeBytePath(name), 'file', {mode: 0, uid: 1, gid: 1}),
		),
		[
			{mode: 0o640, uid: 0, gid: 4321},
			{mode: 0o640, uid: 1234, gid: 4321},
			{mode: 0o640, uid: 0, gid: 0},
		],
	);
});

test('lists all invalid declarations with their line numbers', async t => {
	const invalid = [
		['a', 'expected PATTERN MODE'],
		['a 0600 root root key', 'expected PATTERN MODE'],
		['a 0600 root:', 'expected PATTERN MODE'],
		['a\0 0600', 'the text is not UTF-8'],
		...['0680', '60', '4755', 'u=r'].map(mode => [`a ${mode}`, 'the mode is not']),
		...['!a', 'a{1..3}', '../a', '/etc/hekafs/other/a', 'a//b', '/', '[a', '"a\\"'].map(each => [
			`${each} 0600`,
			'the pattern',
		]),
		['a - no-such-user', 'this node has no user "no-such-user"'],
		['a - 4294967295', 'this node has no user'],
		['a - - no-such-group', 'this node has no group "no-such-group"'],
	];
	const cwd = prepare(t, 'mkdir src/d; ln -s ../.hekafs-access src/d/.hekafs-access');
	writeFileSync(join(cwd, 'src/.hekafs-access'), ['# Comment', ...invalid.map(([line]) => line)].join('\n'));
	const {message} = await t.throwsAsync(plan(cwd, {}), {code: 'HEKAFS_USAGE'});
	for (const [index, [line, problem]] of invalid.entries())
		t.true(message.includes(`  .hekafs-access:${index + 2}: ${problem!}`), line);
	t.regex(message, /d\/\.hekafs-access: not a regular file$/);
});

test('each ordinary spelling of a rule takes effect', async t => {
	const cwd = prepare(t, 'touch src/a.key');
	for (const text of [
		'"*.key" 0600',
		"'*.key' '600' # the key's mode",
		'*.pem,*.key 0600',
		'*.pem, *.key 0600',
		'"b c", "a.key" 0600',
		'*.{key,pem} 0600',
		'/etc/hekafs/p/a.key 0600',
		'./a.key 0600',
		'\uFEFF*.key\t0600\r\n',
		'# Keys\r*.key 0600\r',
	]) {
		writeFileSync(join(cwd, 'src/.hekafs-access'), text);
		t.deepEqual(await plan(cwd, {}), ['make p/.hekafs-access 644', 'make p/a.key 600'], text);
	}
});

test('names a rule that matches nothing, and refuses one that is meant for an entry', async t => {
	const cwd = prepare(t, 'touch src/a.key src/a.pem; chmod 600 src/a.key');
	const planWith = async (text: string) => {
		writeFileSync(join(cwd, 'src/.hekafs-access'), `# Keys\n${text} 0600\n`);
		return plan(cwd, {});
	};
	t.is((await planWith('*.crt')).at(-1), '.hekafs-access:2: *.crt matches nothing');
	for (const text of ['a.key,a.pem', '*.KEY', '\\.key', 'p/a.key', 'src/a.key', '“*.key”', '.*\\.key$'])
		await t.throwsAsync(
			planWith(text),
			{code: 'HEKAFS_USAGE', message: /:2: .* may be meant for p\/a\.key$/},
			text,
		);
});

test('an exclusion protects its files in each ordinary spelling', async t => {
	const cwd = prepare(t, "cd root/p; touch a.pid a.lock '#a#'");
	for (const exclude of [
		['*.{pid,lock}', '#*#'],
		['*.pid,*.lock', '"#a#"', '.git'],
		['./a.pid', '/etc/hekafs/p/a.lock', '\\#a#'],
		['# State\r\n*.pid\r\n\r\n*.lock\r\n', '*#'],
	])
		t.deepEqual(await plan(cwd, {delete: true}, {exclude}), [], exclude.join(' '));
});

test('stops before it removes a file for which an exclusion may be meant', async t => {
	const cwd = prepare(
		t,
		"cd root/p; mkdir -p d/run; touch d/run/a.pid 'b[1]' '\u00e9 1' 'e\u03012'; ln -s d link",
	);
	for (const pattern of [
		'a.pid,a.lock',
		'a.pid a.lock',
		'*.PID',
		'\\.pid$',
		'.*\\.pid$',
		'*.@(pid|lock)',
		'run/*.pid',
		'd/*.pid',
		'p/d/run',
		'/srv/p/d/run',
		'd\\run',
		'b[1]',
		'link/',
		'e\u0301\u00a01',
		'\u00e92',
	]) {
		await t.throwsAsync(
			plan(cwd, {delete: true}, {exclude: [pattern]}),
			{message: /may be meant for p\//},
			pattern,
		);
		t.regex((await plan(cwd, {}, {exclude: [pattern]})).join(), /^--exclude .* matches nothing$/);
	}
	for (const pattern of ['*,v', '/run', '*.log'])
		t.regex((await plan(cwd, {delete: true}, {exclude: [pattern]})).join(), /^remove .*matches nothing$/);
});

test('a rule or an exclusion for .env is not meant for example.env', async t => {
	const cwd = prepare(t, "touch root/p/old.env src/example.env; echo '.env 0600' >src/.hekafs-access");
	t.deepEqual((await plan(cwd, {delete: true}, {exclude: ['.env']})).slice(1), [
		'make p/example.env 644',
		'remove p/old.env -',
		'.hekafs-access:1: .env matches nothing',
		'--exclude .env matches nothing',
	]);
});

test('a rule for a file that stays in the tree is no mistake', async t => {
	const cwd = prepare(t, "touch root/p/db.env; echo '/db.env 0600' >src/.hekafs-access");
	t.deepEqual(await plan(cwd, {delete: true}, {exclude: ['db.env']}), ['make p/.hekafs-access 644']);
	t.is((await plan(cwd, {delete: true})).at(-1), '.hekafs-access:1: /db.env matches nothing');
});

const narrowed = (name: string): string =>
	`only the owner can read the private key in p/${name}, unless .hekafs-access declares a mode`;

test('a new file with a private key is private unless its mode is declared', async t => {
	const cwd = prepare(
		t,
		String.raw`cd src; printf -- '-----BEGIN PRIVATE KEY-----\nAAAA\n' | tee new shared old >tool; chmod 775 tool
		echo 'shared 0640' >.hekafs-access; touch ../root/p/old`,
	);
	t.deepEqual(await plan(cwd, {executability: true}, {exclude: ['.hekafs-access']}), [
		'make p/new 600',
		'replace p/old 600',
		'make p/shared 640',
		'make p/tool 700',
		narrowed('old'),
	]);
});

const DEFINE_KEY = String.raw`key() { printf -- '-----BEGIN PRIVATE KEY-----\n%s\n-----END PRIVATE KEY-----\n' $1; }`;

test('an existing file stays public only if it has a key already, or a declared mode', async t => {
	const cwd = prepare(
		t,
		`${DEFINE_KEY}; cd root/p; mkdir -m 750 closed; key A | tee commented rotated declared group >closed/f
		chmod 640 group; key $(printf %040dA 0) | base64 >wrapped; cd ../../src; mkdir closed
		key B | tee rotated declared group >closed/f; key $(printf %040dB 0) | base64 >wrapped
		(key A; echo '# comment') >commented; echo 'declared 0644' >.hekafs-access`,
	);
	t.deepEqual(await plan(cwd, {}, {exclude: ['.hekafs-access']}), [
		'replace p/closed/f 644',
		'replace p/commented 644',
		'replace p/declared 644',
		'replace p/group 640',
		'replace p/rotated 644',
		'replace p/wrapped 644',
		'every user can read the private key in p/commented; declare its mode in .hekafs-access',
		'every user can read the private key in p/declared',
		'every user can read the private key in p/rotated; declare its mode in .hekafs-access',
		'every user can read the private key in p/wrapped; declare its mode in .hekafs-access',
	]);
});

test('--perms from a checkout shows no private key to all users, even with --widen', async t => {
	const cwd = prepare(
		t,
		`${DEFINE_KEY}; cd root/p; touch empty; key A >same; chmod 600 same; mkdir -m 700 opened; key A >opened/f
		cd ../../src; mkdir opened; key A | tee new empty same group >opened/f; chmod 640 group`,
	);
	t.deepEqual(await plan(cwd, {perms: true, widen: true}), [
		'replace p/empty 600',
		'make p/group 640',
		'make p/new 600',
		'replace p/opened/f 600',
		'adjust p/opened 755',
		...['empty', 'new', 'opened/f'].map(narrowed),
	]);
});
