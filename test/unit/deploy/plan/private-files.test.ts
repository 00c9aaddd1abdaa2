/** The modes that a deployment gives to credentials, to moved files and to imports. */
import {generateKeyPairSync} from 'node:crypto';
import {execFileSync} from 'node:child_process';
import {mkdirSync, readFileSync, rmSync, writeFileSync} from 'node:fs';
import {join} from 'node:path';
import test from 'ava';
import * as fc from 'fast-check';
import {type CopyFlags} from '../../../../src/deploy/plan/apply-plan.ts';
import {scanTarget} from '../../../../src/deploy/plan/apply-scan.ts';
import {recognizeSecret} from '../../../../src/deploy/plan/credentials.ts';
import {planFiles} from '../../../../src/deploy/plan/file-plan.ts';
import {listGuards} from '../../../../src/deploy/plan/import-guard.ts';
import {UnpackDirectory} from '../../../../src/store/backup/unpack-directory.ts';
import {type HekafsError} from '../../../../src/system/errors.ts';
import {assumeBytePath} from '../../../../src/system/util/byte-path.ts';
import {plan, prepare} from '../../../support/apply-plans.ts';
import {testWith} from '../../../support/privileged.ts';
import {testWithProgram} from '../../../support/with-program.ts';

const {signal} = new AbortController();
const UNDECLARED = {code: 'HEKAFS_REFUSED', message: /^every user could read these credentials/} as const;

const recognize = (name: string, content: Buffer | string = 'text\n') =>
	recognizeSecret(assumeBytePath(`d/${name}`), Buffer.from(content))?.kind;

/** Plans to write one file, and returns each change as `PATH MODE UID`. */
const planFile = async (cwd: string, name: string, flags: CopyFlags = {}, isConfined = false) => {
	const [root, path] = [join(cwd, 'root'), assumeBytePath(name)];
	using copies = new UnpackDirectory(cwd);
	const target = {root, current: await scanTarget(root, path, signal), isConfined};
	const {changes, proposed} = await planFiles(
		[{path, content: Buffer.from('new\n')}],
		target,
		flags,
		copies,
		signal,
	);
	return changes.map(each => `${each.path} ${proposed.get(each.path)!.mode.toString(8)}`);
};

test('recognizes a credential by its name', t => {
	const names =
		'.env prod.ENV .env.local htpasswd .htpasswd a.key a.p12 .pgpass password db_password.txt token.json secrets.yaml privatekey example.com.env dist-server.env app.env.bak api_key dbPassword';
	for (const name of names.split(' ')) t.is(recognize(name), 'credential', name);
	const others =
		'example.env .env.example secrets.sample.yaml environment a.pem publickey reset-password.html tokenizer.json keys.conf';
	for (const name of others.split(' ')) t.is(recognize(name), undefined, name);
	for (const [name, content] of [
		['a.env', ''],
		['common-password', '# PAM\npassword required pam_unix.so\n'],
		['root.key', '. IN DNSKEY 257 3 8 AwEA'],
		['apt.key', '-----BEGIN PGP PUBLIC KEY BLOCK-----\n'],
	] as const)
		t.is(recognize(name, content), undefined, name);
});

test('recognizes a credential by its format', t => {
	const [rsa, ec] = [
		generateKeyPairSync('rsa', {modulusLength: 1024}),
		generateKeyPairSync('ec', {namedCurve: 'P-256'}),
	];
	const credentials = [
		rsa.privateKey.export({format: 'der', type: 'pkcs1'}),
		ec.privateKey.export({format: 'der', type: 'sec1'}),
		ec.privateKey.export({format: 'der', type: 'pkcs8', cipher: 'aes-128-cbc', passphrase: 'a'}),
		generateKeyPairSync('ed25519').privateKey.export({format: 'der', type: 'pkcs8'}),
		`[Interface]\r\nPrivateKey = ${'a'.repeat(43)}=\r\n`,
		'# Users\nadmin:$apr1$salt$hash\n',
		'{"access_token": "ya29.a0Af"}',
		'{"auths": {"r": {"auth": "dTpwYXNz"}}}',
		'{"db": {\n\t"Password" : "abc"}}',
	];
	for (const [i, content] of credentials.entries()) t.is(recognize('f', content), 'credential', String(i));
	const others = [
		ec.publicKey.export({format: 'der', type: 'spki'}),
		rsa.publicKey.export({format: 'der', type: 'pkcs1'}),
		`[Peer]\nPublicKey = ${'a'.repeat(43)}=\n`,
		'0 * * * * root true\n',
		'{"registry-auth-token": "^5.0.0", "imagePullSecret": "regcred", "auth": "oauth2"}',
		'{"password": "Password", "forgot_password": "Forgot your password?", "token": "Schlüssel"}',
		'{"password": "", "token": "${TOKEN}", "secret": "/run/secret", "max_tokens": "1"}',
	];
	for (const [i, content] of others.entries()) t.is(recognize('f', content), undefined, String(i));
});

testWithProgram('openssl', 'recognizes PKCS #12, but no certificate in DER', t => {
	const cwd = prepare(
		t,
		`openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=a -keyout k -out c 2>/dev/null
		openssl pkcs12 -export -inkey k -in c -passout pass:a -out bundle; openssl x509 -in c -outform der -out der`,
	);
	t.is(recognize('f', readFileSync(join(cwd, 'bundle'))), 'credential');
	t.is(recognize('f', readFileSync(join(cwd, 'der'))), undefined);
});

test('a new credential needs a declared mode, unless it is private or was public already', async t => {
	const cwd = prepare(
		t,
		`mkdir -m 700 src/closed; cd src; echo A=1 | tee old.env own.env >closed/.env; chmod 600 own.env
		echo A=0 >../root/p/old.env; echo {} | tee app.json >../root/p/app.json`,
	);
	t.deepEqual(await plan(cwd, {}), [
		'make p/closed 700',
		'make p/closed/.env 644',
		'replace p/old.env 644',
		'make p/own.env 600',
		'every user can read the credential in p/old.env; declare its mode in .hekafs-access',
	]);
	writeFileSync(join(cwd, 'src/app.json'), '{"token": "abc"}');
	for (const flags of [{}, {perms: true, widen: true}]) await t.throwsAsync(plan(cwd, flags), UNDECLARED);
	writeFileSync(join(cwd, 'src/.hekafs-access'), 'app.json 0644');
	t.true((await plan(cwd, {})).includes('replace p/app.json 644'));
});

test('the printed line declares the credential, whatever its name', async t => {
	const cwd = prepare(t, 'mkdir src/d');
	const name = fc.string({
		unit: fc.constantFrom('😀', ...'a ,;|*?[]{}#!"\'\\$\n\t\u001Bä'.split('')),
		maxLength: 6,
	});
	await fc.assert(
		fc.property(name, async start => {
			for (const each of ['d', '.hekafs-access'])
				rmSync(join(cwd, 'src', each), {recursive: true, force: true});
			mkdirSync(join(cwd, 'src/d'));
			writeFileSync(join(cwd, `src/d/${start}.env`), 'A=1\n', {mode: 0o644});
			const {remedy} = await t.throwsAsync<HekafsError>(plan(cwd, {}), UNDECLARED);
			writeFileSync(join(cwd, 'src/.hekafs-access'), remedy!.split('\n')[1]!);
			t.regex((await plan(cwd, {})).at(-1)!, /\.env 600$/);
		}),
		{seed: 97, numRuns: 60},
	);
});

test('stored rules hold for a single file and for a subdirectory, and the innermost wins', async t => {
	const cwd = prepare(
		t,
		String.raw`printf '*.env 0600\n/p/closed 0600\n/p/*.conf 0644\n' >root/.hekafs-access; echo 'b.env 0640' >root/p/.hekafs-access
		touch src/a.env src/b.env root/p/old.env root/p/narrowed.conf; chmod 600 root/p/narrowed.conf`,
	);
	t.deepEqual(await planFile(cwd, 'p/a.env'), ['p/a.env 600']);
	t.deepEqual(await planFile(cwd, 'p/old.env'), ['p/old.env 600']);
	t.deepEqual(await planFile(cwd, 'p/closed/f'), ['p/closed 700', 'p/closed/f 600']);
	t.deepEqual(await planFile(cwd, 'p/narrowed.conf'), ['p/narrowed.conf 600']);
	const expected = ['make p/sub 755', 'make p/sub/a.env 600', 'make p/sub/b.env 640'];
	t.deepEqual(await plan(cwd, {}, {top: 'p/sub'}), expected);
	t.deepEqual(await plan(cwd, {}), ['make p/a.env 600', 'make p/b.env 640']);
	// The inner file is removed.
	t.true((await plan(cwd, {delete: true})).includes('make p/b.env 600'));
	t.true((await plan(cwd, {delete: true}, {exclude: ['.hekafs-access']})).includes('make p/b.env 640'));
});

test('a stored rule changes no directory that only leads to the deployed files', async t => {
	const cwd = prepare(t, "echo '/p 0600' >root/.hekafs-access; mkdir root/p/sub; touch src/f");
	t.deepEqual(await planFile(cwd, 'p/f'), ['p/f 600']);
	t.deepEqual(await plan(cwd, {}, {top: 'p/sub'}), ['make p/sub/f 600', 'adjust p/sub 700']);
});

test('--mode declares the mode of a file, and needs --widen to exceed a rule or its present mode', async t => {
	const cwd = prepare(t, "echo 'a.env 0600' >root/p/.hekafs-access; touch root/p/old; chmod 600 root/p/old");
	const {remedy} = await t.throwsAsync<HekafsError>(planFile(cwd, 'p/b.env'), UNDECLARED);
	t.regex(remedy!, /Use --mode, or add to .*\/root\/p\/\.hekafs-access:\n {4}\/b\.env 0600$/m);
	t.deepEqual(await planFile(cwd, 'p/b.env', {mode: 0o640}), ['p/b.env 640']);
	for (const name of ['p/a.env', 'p/old']) {
		await t.throwsAsync(planFile(cwd, name, {mode: 0o640}), {message: /more access:\n {2}p\/.* -> 640$/});
		t.deepEqual(await planFile(cwd, name, {mode: 0o640, widen: true}), [`${name} 640`]);
	}
});

test('an invalid stored rule stops a deployment, and is not quoted to a holder', async t => {
	const cwd = prepare(t, "echo '/db 0600 no-such-user' >root/.hekafs-access");
	t.deepEqual(await planFile(cwd, 'p/f'), ['p/f 644']);
	await t.throwsAsync(planFile(cwd, 'db/f'), {
		message: /\.hekafs-access:1: this node has no user "no-such-user"$/,
	});
	writeFileSync(join(cwd, 'root/.hekafs-access'), 'user QUOTED');
	await t.throwsAsync(planFile(cwd, 'p/f'), {message: /QUOTED/});
	await t.throwsAsync(planFile(cwd, 'p/f', {}, true), {message: /:1: the mode is not .* to 0777$/});
});

testWith('root')("a user's rules in a shared directory only take access away", async t => {
	const cwd = prepare(
		t,
		String.raw`chmod 1777 root/p; printf '*.env 0644 7\nb.env 0600 7\n' >root/p/.hekafs-access; chown 7 root/p/.hekafs-access`,
	);
	await t.throwsAsync(planFile(cwd, 'p/a.env'), UNDECLARED);
	using copies = new UnpackDirectory(cwd);
	const [root, path] = [join(cwd, 'root'), assumeBytePath('p/b.env')];
	const target = {root, current: await scanTarget(root, path, signal)};
	const {proposed} = await planFiles([{path, content: Buffer.from('A=1')}], target, {}, copies, signal);
	t.like(proposed.get(path), {mode: 0o600, uid: 0});
});

const PRIVATE_FILE = String.raw`printf 'user app\npassword hunter2\n' >root/p/db; chmod 640 root/p/db`;
const selectModes = (lines: readonly string[]): string[] =>
	lines.filter(line => /^(make|replace) .* 6..$/.test(line));

test('private content stays private when it moves, also with an edit', async t => {
	for (const [script, expected] of [
		['cat root/p/db >src/new', 'make p/new 640'],
		['(cat root/p/db; seq 100) >src/new', 'make p/new 640'],
		['sed s/app/web/ root/p/db >src/new', 'make p/new 640'],
		['touch root/p/new; cat root/p/db >src/new', 'replace p/new 640'],
		[
			'mkdir -m 750 root/p/d; mv root/p/db root/p/d; chmod 644 root/p/d/db; cp root/p/d/db src',
			'make p/db 600',
		],
		['mkdir -m 750 root/p/d src/d; mv root/p/db root/p/d; cat root/p/d/db >src/d/new', 'make p/d/new 640'],
		['echo user app >src/new', 'make p/new 644'],
		[
			'head -c 20 root/p/db >root/p/new; sed -i s/hunter2/a/ root/p/db; cp root/p/new src; echo >>src/new',
			'replace p/new 644',
		],
	])
		for (const flags of [{}, {delete: true}, {perms: true}])
			t.deepEqual(
				selectModes(await plan(prepare(t, `${PRIVATE_FILE}; ${script!}`), flags)),
				[expected!],
				script,
			);
	const cwd = prepare(t, `${PRIVATE_FILE}; mkdir src/d; echo rotated >src/d/db`);
	t.deepEqual(selectModes(await plan(cwd, {delete: true})), ['make p/d/db 640']);
});

test('a rule publishes moved content only with --widen, and a copy needs a rule', async t => {
	const cwd = prepare(t, `${PRIVATE_FILE}; cat root/p/db >src/new; echo '* 0644' >src/.hekafs-access`);
	await t.throwsAsync(plan(cwd, {}), {
		message: /p\/new: 644 .*, with the content of the private file p\/db$/,
	});
	t.true((await plan(cwd, {widen: true})).includes('make p/new 644'));
	execFileSync('sh', ['-c', 'rm src/.hekafs-access; cp src/new src/db'], {cwd});
	await t.throwsAsync(plan(cwd, {}), {message: /:\n {2}p\/new has the content of the private file p\/db$/});
});

test('a removed file whose rule stays may have been renamed, so new files need a rule', async t => {
	const cwd = prepare(t, `${PRIVATE_FILE}; echo rotated >src/new; echo 'db 0600' >src/.hekafs-access`);
	const options = {exclude: ['.hekafs-access']};
	await t.throwsAsync(plan(cwd, {delete: true}, options), {
		message: /p\/new has no rule, while the rule of the removed p\/db/,
	});
	t.deepEqual(selectModes(await plan(cwd, {}, options)), ['make p/new 644']);
	rmSync(join(cwd, 'src/.hekafs-access'));
	t.deepEqual(selectModes(await plan(cwd, {delete: true})), ['make p/new 644']);
});

test('a key or credential that every user can read keeps its mode when it moves', async t => {
	const cwd = prepare(
		t,
		String.raw`printf -- '-----BEGIN PRIVATE KEY-----\nA\n' | tee src/b >root/p/a; echo A=1 | tee src/b.env >root/p/a.env`,
	);
	t.deepEqual(selectModes(await plan(cwd, {delete: true})), ['make p/b 644', 'make p/b.env 644']);
});

test('an import from a private directory gives its files no further readers', async t => {
	const cwd = prepare(t, 'echo 1 >src/f; chmod 700 src');
	t.deepEqual(await plan(cwd, {perms: true}), ['make p/f 644', 'adjust p 700']);
	writeFileSync(join(cwd, 'root/p/other'), '');
	const refusal = {
		message: /^more users could read p\/f than its original, .* private directory .*\/src \(700 /,
	};
	await t.throwsAsync(plan(cwd, {perms: true}), refusal);
	for (const flags of [{}, {perms: true, widen: true}]) t.deepEqual(await plan(cwd, flags), ['make p/f 644']);
	execFileSync('chmod', ['750', 'root/p'], {cwd});
	await t.throwsAsync(plan(cwd, {perms: true}), refusal);
	execFileSync('chmod', ['700', 'root/p'], {cwd});
	t.deepEqual(await plan(cwd, {perms: true}), ['make p/f 644']);
});

test('a private directory above an import counts, unless it is a temporary one', t => {
	const cwd = prepare(
		t,
		'chmod 755 .; mkdir -p private/a/src tmp/a/src; chmod 700 private tmp/a; chmod 1777 tmp',
	);
	const list = (source: string, isImport = true): string[] =>
		listGuards(join(cwd, source), isImport).flatMap(({name}) =>
			name.startsWith(cwd) ? [name.slice(cwd.length)] : [],
		);
	t.deepEqual(list('private/a/src'), ['/private']);
	t.deepEqual(list('tmp/a/src'), []);
	t.deepEqual([list('private/a/src', false), list('private', false)], [[], ['/private']]);
});
