/**
 * Rejected content never reaches the file by any system call: the writer gets an error, and readers see the old
 * content.
 */
import {createHash} from 'node:crypto';
import {readFileSync, writeFileSync} from 'node:fs';
import path from 'node:path';
import {type ExecutionContext} from 'ava';
import {LocalDaemon} from '../support/daemon/local-daemon.ts';
import {PluginFolder, waitForLog} from '../support/daemon/plugin-folder.ts';
import {nativeTest, soakTest} from '../support/requirements.ts';
import {bySize} from '../support/size.ts';
import {waitFor} from '../support/wait-for.ts';

const NEEDS = ['root', 'fuse'] as const;
const JSON_CHECK = 'JSON.parse(file.text)';
const OLD = '{"old":1}\n';

/**
 * Runs Python code on the mount point. Returns its output, followed by `ok` or the name of the errno that it raised.
 */
const runPython = async (daemon: LocalDaemon, code: string): Promise<string> => {
	const lines = code.split('\n').map(line => `  ${line}`);
	const program = [
		'import os, sys, errno, mmap, fcntl, ctypes, time',
		'M = sys.argv[1]',
		'def put(fd, text): os.write(fd, text.encode())',
		'try:',
		...lines,
		'except OSError as e:',
		'  print(errno.errorcode[e.errno]); sys.exit()',
		'print("ok")',
	].join('\n');
	const result = await daemon.exec(['python3', '-c', program, daemon.mountpoint]);
	return result.stdout.trim() + result.stderr;
};

/** Starts the daemon with a JSON validator for `*.json` and a file `a.json`. */
const startWithValidator = async (daemon: LocalDaemon): Promise<void> => {
	const folder = new PluginFolder(daemon);
	folder.validator('json.mjs', ['**/*.json'], JSON_CHECK);
	writeFileSync(path.join(daemon.backing, 'a.json'), OLD);
	await daemon.start(folder.flags);
};

const read = async (daemon: LocalDaemon, name: string): Promise<string> =>
	(await daemon.exec(['cat', path.join(daemon.mountpoint, name)])).stdout;

/** Reads a file directly from the backing filesystem, as another node would see it. */
const readBacking = (daemon: LocalDaemon, name: string): string =>
	readFileSync(path.join(daemon.backing, name), 'utf8');

const checkUnchanged = async (t: ExecutionContext, daemon: LocalDaemon, what: string): Promise<void> => {
	t.is(readBacking(daemon, 'a.json'), OLD, what);
	t.is(await read(daemon, 'a.json'), OLD, what);
};

/** The ways to change a file's content. Each script ends with the call that must fail. */
const WRITE_METHODS: readonly (readonly [string, string])[] = [
	[
		'truncate and write',
		'fd = os.open(M + "/a.json", os.O_WRONLY | os.O_TRUNC); put(fd, TEXT); os.close(fd)',
	],
	['append', 'fd = os.open(M + "/a.json", os.O_WRONLY | os.O_APPEND); put(fd, TEXT); os.close(fd)'],
	['overwrite', 'fd = os.open(M + "/a.json", os.O_RDWR); os.lseek(fd, 1, 0); put(fd, TEXT); os.close(fd)'],
	['ftruncate', 'fd = os.open(M + "/a.json", os.O_RDWR); os.ftruncate(fd, 3); os.close(fd)'],
	['truncate', 'os.truncate(M + "/a.json", 3)'],
	['fsync', 'fd = os.open(M + "/a.json", os.O_WRONLY | os.O_TRUNC); put(fd, TEXT); os.fsync(fd)'],
	[
		'copy_file_range',
		'open(M + "/plain", "w").write(TEXT); f = os.open(M + "/plain", os.O_RDONLY); ' +
			'fd = os.open(M + "/a.json", os.O_WRONLY | os.O_TRUNC); os.copy_file_range(f, fd, 100); os.close(fd)',
	],
	['fallocate', 'fd = os.open(M + "/a.json", os.O_RDWR); os.posix_fallocate(fd, 0, 50); os.close(fd)'],
	['rename', 'open(M + "/plain", "w").write(TEXT); os.rename(M + "/plain", M + "/a.json")'],
	[
		'rename from elsewhere',
		'os.makedirs(M + "/d", exist_ok=True); open(M + "/d/plain", "w").write(TEXT); os.replace(M + "/d/plain", M + "/a.json")',
	],
	[
		'rename of a directory',
		'os.makedirs(M + "/e/deep", exist_ok=True); os.rename(M + "/a.json", M + "/keep"); open(M + "/e/deep/x", "w").write(TEXT)\n' +
			'os.rename(M + "/keep", M + "/a.json"); os.rename(M + "/e/deep/x", M + "/e/deep/x.json")',
	],
	['link', 'open(M + "/plain2", "w").write(TEXT); os.link(M + "/plain2", M + "/linked.json")'],
	[
		'O_TMPFILE and link',
		'fd = os.open(M, os.O_TMPFILE | os.O_RDWR, 0o644); put(fd, TEXT); os.link(f"/proc/self/fd/{fd}", M + "/tmp.json", src_dir_fd=os.open("/", os.O_RDONLY), follow_symlinks=True)',
	],
	[
		'a new file',
		'fd = os.open(M + "/new.json", os.O_WRONLY | os.O_CREAT | os.O_EXCL); put(fd, TEXT); os.close(fd)',
	],
	['mknod', 'os.mknod(M + "/node.json", 0o100644)'],
];

nativeTest(
	NEEDS,
	'rejected content fails with ECANCELED and leaves the old content, whichever system call writes it',
	async t => {
		await using daemon = new LocalDaemon();
		await startWithValidator(daemon);
		for (const [what, code] of WRITE_METHODS) {
			t.is(await runPython(daemon, `TEXT = '{"new":'\n${code}`), 'ECANCELED', what);
			await checkUnchanged(t, daemon, what);
		}
		for (const name of ['new.json', 'tmp.json', 'linked.json', 'node.json'])
			await waitFor(
				async () => (await daemon.exec(['ls', path.join(daemon.mountpoint, name)])).exitCode !== 0,
				{
					what: `${name} is gone`,
				},
			);
		const rejected = await read(daemon, '.hekafs/rejected');
		t.regex(rejected, /^\d{4}-[^\t]+Z\ta\.json\tjson\.mjs\t[^\t\n]+JSON[^\t\n]*\n/);
		t.is(
			(await daemon.exec(['stat', '-c', '%a %u', path.join(daemon.mountpoint, '.hekafs/rejected')])).stdout,
			'400 0\n',
		);
		const readAsUser = [
			'setpriv',
			'--reuid',
			'1234',
			'--clear-groups',
			'cat',
			path.join(daemon.mountpoint, '.hekafs/rejected'),
		];
		t.not((await daemon.exec(readAsUser)).exitCode, 0);
	},
);

/** The same methods with valid content, where they can produce it. */
const ACCEPTED: readonly (readonly [string, string, string, string])[] = [
	[
		'truncate and write',
		'fd = os.open(M + "/a.json", os.O_WRONLY | os.O_TRUNC); put(fd, "[2]"); os.close(fd)',
		'a.json',
		'[2]',
	],
	[
		'append',
		'fd = os.open(M + "/a.json", os.O_WRONLY | os.O_APPEND); put(fd, " \\n"); os.close(fd)',
		'a.json',
		'[2] \n',
	],
	[
		'overwrite',
		'fd = os.open(M + "/a.json", os.O_RDWR); os.lseek(fd, 1, 0); put(fd, "7"); os.close(fd)',
		'a.json',
		'[7] \n',
	],
	['truncate', 'os.truncate(M + "/a.json", 3)', 'a.json', '[7]'],
	[
		'fsync',
		'fd = os.open(M + "/a.json", os.O_WRONLY | os.O_TRUNC); put(fd, "[3]"); os.fsync(fd); print(open(M + "/a.json").read())',
		'a.json',
		'[3]',
	],
	['rename', 'open(M + "/plain", "w").write("[4]"); os.rename(M + "/plain", M + "/a.json")', 'a.json', '[4]'],
	['a new file', 'open(M + "/new.json", "x").write("[5]")', 'new.json', '[5]'],
	[
		'larger than one request',
		'open(M + "/large.json", "x").write("[" + "1," * 500000 + "1]")',
		'large.json',
		`[${'1,'.repeat(500_000)}1]`,
	],
	[
		'read back',
		'fd = os.open(M + "/a.json", os.O_RDWR | os.O_TRUNC); put(fd, "[6]"); assert os.pread(fd, 9, 0) == b"[6]"; assert os.lseek(fd, 0, 2) == 3; os.close(fd)',
		'a.json',
		'[6]',
	],
];

nativeTest(NEEDS, 'accepted content is in the backing when close returns', async t => {
	await using daemon = new LocalDaemon();
	await startWithValidator(daemon);
	for (const [what, code, name, text] of ACCEPTED) {
		t.regex(await runPython(daemon, code), /ok$/, what);
		t.is(readBacking(daemon, name), text, what);
		t.is(await read(daemon, name), text, what);
	}
	t.is(await read(daemon, '.hekafs/rejected'), '');
});

soakTest(NEEDS, 'staged content is visible only to its writer until it is accepted', async t => {
	await using daemon = new LocalDaemon();
	await startWithValidator(daemon);
	const output = await runPython(
		daemon,
		'r = os.open(M + "/a.json", os.O_RDONLY)\n' +
			'w = os.open(M + "/a.json", os.O_WRONLY | os.O_TRUNC)\n' +
			'put(w, "[1, 2, 3, 4, 5, 6]")\n' +
			'print(open(M + "/a.json").read(), os.stat(M + "/a.json").st_size, os.pread(r, 99, 0).decode())\n' +
			'os.close(w)\n' +
			'print(open(M + "/a.json").read(), os.stat(M + "/a.json").st_size, os.pread(r, 99, 0).decode())',
	);
	const after = '[1, 2, 3, 4, 5, 6]';
	t.is(output, `${OLD} 10 ${OLD}\n${after} ${after.length} ${after}\nok`);
});

soakTest(
	NEEDS,
	'appends through two handles both survive, as do times and modes set before close',
	async t => {
		await using daemon = new LocalDaemon();
		const folder = new PluginFolder(daemon);
		folder.validator('lines.mjs', ['list'], 'if (!/^([a-z]+\\n)*$/.test(file.text)) return "not a list"');
		await daemon.start(folder.flags);
		t.is(
			await runPython(
				daemon,
				'open(M + "/list", "x").write("a\\n")\n' +
					'x = os.open(M + "/list", os.O_WRONLY | os.O_APPEND)\ny = os.open(M + "/list", os.O_WRONLY | os.O_APPEND)\n' +
					'put(x, "b\\n"); put(y, "c\\n"); os.close(y); os.close(x)\n' +
					'assert open(M + "/list").read() == "a\\nc\\nb\\n", open(M + "/list").read()\n' +
					'z = os.open(M + "/list", os.O_WRONLY | os.O_APPEND); put(z, "d\\n"); os.utime(z, ns=(1, 123456789)); os.fchmod(z, 0o640); os.close(z)\n' +
					's = os.stat(M + "/list"); assert s.st_mtime_ns == 123456789 and s.st_mode & 0o777 == 0o640, s',
			),
			'ok',
		);
		const copied = await daemon.shell(
			'touch -d @1000 "$1"/src && echo x > "$1"/src && touch -d @1000 "$1"/src && cp -p "$1"/src "$1"/list && stat -c %Y "$1"/list',
		);
		t.is(copied.stdout, '1000\n', copied.stderr);
	},
);

soakTest(
	NEEDS,
	'when several commands write one file, each close validates the content so far and the final content counts',
	async t => {
		await using daemon = new LocalDaemon();
		await startWithValidator(daemon);
		const script =
			'{ echo "["; echo 1; echo "]"; } > "$1"/a.json; exec 3> "$1"/b.json; echo "[" >&3; echo "]" >&3; exec 3>&-; ' +
			'{ /bin/echo "["; echo "]"; } > "$1"/c.json 2>"$2"';
		for (const shell of ['sh', 'bash']) {
			const errors = path.join(daemon.directory, shell);
			const before = await read(daemon, '.hekafs/rejected');
			const result = await daemon.exec([shell, '-c', script, shell, daemon.mountpoint, errors]);
			t.is(result.exitCode, 0, result.stderr);
			t.is(await read(daemon, 'a.json'), '[\n1\n]\n');
			t.is(await read(daemon, 'b.json'), '[\n]\n');
			t.is(await read(daemon, 'c.json'), '[\n]\n');
			t.regex(readFileSync(errors, 'utf8'), /write error: Operation canceled/);
			// A rejection is withdrawn if the file is valid in the end.
			await waitFor(async () => (await read(daemon, '.hekafs/rejected')) === before, {
				what: 'no rejection remains',
			});
			// A shell builtin ignores the result of close, but a command reports it. Either way the old content stays.
			t.is(
				(await daemon.exec([shell, '-c', 'echo broken > "$1"/a.json', shell, daemon.mountpoint])).exitCode,
				0,
			);
			t.not(
				(await daemon.exec([shell, '-c', '/bin/echo broken > "$1"/a.json', shell, daemon.mountpoint]))
					.exitCode,
				0,
			);
			t.is(await read(daemon, 'a.json'), '[\n1\n]\n');
			await daemon.shell('echo "[]" > "$1"/a.json');
		}
	},
);

soakTest(NEEDS, 'invalid content in a shared mapping fails msync, or is discarded on unmap', async t => {
	await using daemon = new LocalDaemon();
	await startWithValidator(daemon);
	const map = 'fd = os.open(M + "/a.json", os.O_RDWR); m = mmap.mmap(fd, 10); m[0:1] = b"!"\n';
	t.is(await runPython(daemon, `${map}m.flush()`), 'ECANCELED');
	t.is(await runPython(daemon, `${map}os.close(fd)`), 'ECANCELED');
	t.is(
		await runPython(
			daemon,
			'fd = os.open(M + "/a.json", os.O_RDWR); m = mmap.mmap(fd, 10); os.close(fd); m[0:1] = b"!"; m.close()',
		),
		'ok',
	);
	await waitFor(async () => (await read(daemon, 'a.json')) === OLD, {
		what: 'the old content',
	});
	await checkUnchanged(t, daemon, 'maps');
	const good =
		'fd = os.open(M + "/a.json", os.O_RDWR); m = mmap.mmap(fd, 10); m[2:5] = b"NEW"; m.flush(); os.close(fd)';
	t.is(await runPython(daemon, good), 'ok');
	t.is(readBacking(daemon, 'a.json'), '{"NEW":1}\n');
});

soakTest(NEEDS, 'an open file is validated once it is renamed to a matching name', async t => {
	await using daemon = new LocalDaemon();
	await startWithValidator(daemon);
	t.is(
		await runPython(
			daemon,
			'fd = os.open(M + "/plain", os.O_WRONLY | os.O_CREAT); put(fd, "[1]"); os.rename(M + "/plain", M + "/a.json"); put(fd, "broken"); os.close(fd)',
		),
		'ECANCELED',
	);
	t.is(readBacking(daemon, 'a.json'), '[1]');
});

soakTest(NEEDS, 'unlocking commits the content written under the lock', async t => {
	await using daemon = new LocalDaemon();
	await startWithValidator(daemon);
	t.is(
		await runPython(
			daemon,
			'fd = os.open(M + "/a.json", os.O_RDWR | os.O_TRUNC); fcntl.lockf(fd, fcntl.LOCK_EX); put(fd, "[8]"); fcntl.lockf(fd, fcntl.LOCK_UN)\n' +
				'assert open(M + "/a.json").read() == "[8]"',
		),
		'ok',
	);
});

soakTest(NEEDS, 'adding or removing a validator takes effect without a restart', async t => {
	await using daemon = new LocalDaemon();
	const folder = new PluginFolder(daemon);
	const running = await daemon.start(folder.flags);
	t.is((await daemon.shell('/bin/echo broken > "$1"/a.json')).exitCode, 0);
	folder.validator('json.mjs', ['**/*.json'], JSON_CHECK);
	await waitForLog(running, 'json.mjs loaded for **/*.json');
	t.is((await daemon.shell('/bin/echo broken > "$1"/a.json')).exitCode, 1);
	folder.remove('json.mjs');
	await waitForLog(running, 'json.mjs unloaded');
	t.is((await daemon.shell('/bin/echo broken > "$1"/a.json')).exitCode, 0);
});

nativeTest(
	NEEDS,
	'logs rejected writes without their content, and does not treat them as changes',
	async t => {
		await using daemon = new LocalDaemon();
		const folder = new PluginFolder(daemon);
		folder.validator(
			'json.mjs',
			['**/*.json'],
			'if (!file.text.startsWith("{")) return `invalid: ${file.text}`',
		);
		await daemon.start(folder.flags);
		await daemon.shell('cd "$1" && echo {} > a.json && chmod 666 a.json');
		const historyBefore = (await daemon.hfs('history', '--json', 'a.json')).stdout;
		await daemon.shell(
			`cd "$1" && setpriv --reuid 1234 --regid 1234 --clear-groups sh -c 'echo SECRET > a.json'`,
		);
		await daemon.shell('cd "$1" && echo SECRET > draft && ln draft b.json');
		const rejections = await waitFor(
			async () => {
				const lines = (await daemon.hfs('log', '--json')).stdout
					.split('\n')
					.filter(line => line.includes('"validator"'));
				return lines.length >= 2 && lines.map(line => JSON.parse(line) as unknown);
			},
			{what: 'both rejections are in the log'},
		);
		t.is(rejections.length, 2);
		t.like(rejections, [
			{path: 'a.json', uid: 1234, command: 'sh', result: 'ECANCELED', validator: 'json.mjs'},
			{path: 'b.json', uid: 0, command: 'ln', result: 'ECANCELED', validator: 'json.mjs'},
		]);
		t.regex((await daemon.hfs('log')).stdout, /1234.*a\.json.*rejected by json\.mjs/);
		t.regex(await read(daemon, '.hekafs/rejected'), /invalid: SECRET/);
		t.is(
			(await daemon.exec(['grep', '-r', 'SECRET', path.join(daemon.backing, '.hekafs/journal')])).exitCode,
			1,
		);
		t.is((await daemon.hfs('history', '--json', 'a.json')).stdout, historyBefore);
	},
);

nativeTest(NEEDS, 'hfs_config validate runs the matching validators and saves nothing', async t => {
	await using daemon = new LocalDaemon();
	await startWithValidator(daemon);
	const draft = path.join(daemon.directory, 'draft');
	writeFileSync(draft, '{"new":1}');
	t.like(await daemon.hfs('validate', draft, '--as', 'a.json'), {
		exitCode: 0,
		stdout: 'a.json: accepted by json.mjs\n',
	});
	t.is((await daemon.hfs('validate', draft)).exitCode, 3);
	writeFileSync(draft, '{');
	const rejected = await daemon.hfs('validate', draft, '--as', 'a.json', '--json');
	t.is(rejected.exitCode, 6);
	t.like(JSON.parse(rejected.stdout), {
		result: 'rejected',
		validators: [{name: 'json.mjs', result: 'rejected'}],
	});
	await daemon.shell('mkdir "$1"/d && echo [] > "$1"/d/b.json');
	t.is(
		(await daemon.hfs('validate', path.join(daemon.mountpoint, 'd/b.json'))).stdout,
		'd/b.json: accepted by json.mjs\n',
	);
	await checkUnchanged(t, daemon, 'after validate');
	t.is(await read(daemon, '.hekafs/rejected'), '');
	t.notRegex((await daemon.hfs('log')).stdout, /a\.json/);
});

soakTest(NEEDS, 'hfs_config plugins reports non-executable plugins until their mode is fixed', async t => {
	await using daemon = new LocalDaemon();
	const folder = new PluginFolder(daemon);
	const install = (mode: number): void => {
		for (const name of ['check', 'hooks.d/reload'])
			folder.file(name, '#!/bin/sh\n# hekafs-paths: *.conf\n', mode);
	};
	install(0o644);
	const running = await daemon.start(folder.flags);
	await waitForLog(running, 'hook reload skipped: not executable');
	const {exitCode, stdout} = await daemon.hfs('plugins');
	t.is(exitCode, 3);
	t.regex(stdout, /check: not executable.*chmod \+x \S+\/check$/m);
	t.regex(stdout, /reload: not executable.*chmod \+x \S+\/hooks\.d\/reload$/m);
	install(0o755);
	await waitFor(async () => (await daemon.hfs('plugins')).exitCode === 0, {what: 'no problems are reported'});
	await waitForLog(running, 'validator check loaded');
	const digest = createHash('sha256')
		.update(readFileSync(path.join(folder.directory, 'check')))
		.digest('hex')
		.slice(0, 16);
	t.like(JSON.parse((await daemon.hfs('plugins', '--json')).stdout), {
		validators: [{name: 'check', digest}],
		hooks: [{name: 'reload'}],
	});
});

const REMOVE = 'A = M + "/a.json"; os.unlink(A)';
const CREATE = 'fd = os.open(A, os.O_RDWR | os.O_CREAT | os.O_EXCL)';

soakTest(
	NEEDS,
	'a removed file is restored by whichever call reports the rejection of its replacement',
	async t => {
		await using daemon = new LocalDaemon();
		await startWithValidator(daemon);
		await daemon.shell('cd "$1"; echo { >bad; ln -s a.json link.json');
		const onThread =
			'import threading; A = M + "/a.json"; h = threading.Thread(target=os.unlink, args=[A]); h.start(); h.join()';
		for (const code of [
			`${REMOVE}; ${CREATE}; put(fd, "{"); os.close(fd)`,
			`${REMOVE}; ${CREATE}; put(fd, "{"); os.fsync(fd)`,
			`${REMOVE}; os.rename(M + "/bad", A)`,
			`${REMOVE}; os.link(M + "/bad", A)`,
			`${REMOVE}; os.mknod(A)`,
			`${onThread}; ${CREATE}; put(fd, "{"); os.close(fd)`,
		])
			t.is(
				await runPython(daemon, `try: ${code}\nfinally: print(open(A).read(), end="")`),
				`${OLD}ECANCELED`,
				code,
			);
		t.is((await daemon.shell('cd "$1"; install bad link.json; readlink link.json')).stdout, 'a.json\n');
		await daemon.shell('install /dev/null "$1"/a.json');
		await waitFor(async () => (await read(daemon, 'a.json')) === OLD, {
			what: 'an empty replacement is undone',
		});
	},
);

nativeTest(
	NEEDS,
	'a restoration grants no access, and undoes neither a later write nor a plain removal',
	async t => {
		await using daemon = new LocalDaemon();
		await startWithValidator(daemon);
		await daemon.shell('cd "$1"; chmod 777 .; chmod 4600 a.json');
		const keepDescriptors = [
			`os.chdir(M); M = "."; os.setgid(1234); os.setuid(1234); ${REMOVE}; ${CREATE}; reader = os.open(A, os.O_RDONLY)`,
			'try: put(fd, "{"); os.close(os.dup(fd))',
			'except OSError: print(os.read(reader, 99))',
			'os.fchmod(fd, 0o666); put(fd, "}"); os.close(fd)',
		];
		t.is(await runPython(daemon, keepDescriptors.join('\n')), "b''\nECANCELED");
		await checkUnchanged(t, daemon, 'descriptors of the rejected file');
		t.is((await daemon.shell('stat -c "%u %a" "$1"/a.json')).stdout, '0 600\n');

		const child = 'import subprocess; subprocess.run(["printf", "1"], stdout=fd, stderr=subprocess.DEVNULL)';
		t.is(
			await runPython(daemon, `${REMOVE}; ${CREATE}; put(fd, "["); ${child}; put(fd, "]"); os.close(fd)`),
			'ok',
		);
		t.is(readBacking(daemon, 'a.json'), '[1]', 'a child process that closes incomplete content ends nothing');

		const other = (text: string): string => `open("${daemon.backing}/a.json", "w").write("${text}")`;
		await runPython(daemon, `${REMOVE}; ${CREATE}; put(fd, "{"); ${other('2')}; os.close(fd)`);
		t.is(readBacking(daemon, 'a.json'), '2');
		await runPython(
			daemon,
			`${REMOVE}; open(M + "/bad", "w").write("{"); ${other('3')}; os.rename(M + "/bad", A)`,
		);
		t.is(readBacking(daemon, 'a.json'), '3');

		await daemon.shell('cd "$1"; mkdir d; cp a.json d');
		t.is(
			await runPython(
				daemon,
				'os.chdir(M); os.unlink("d/a.json"); os.rename("d", "e"); os.rename("bad", "e/a.json")',
			),
			'ECANCELED',
		);
		t.like(await daemon.shell('rmdir "$1"/e'), {exitCode: 0}, 'nothing is restored at another path');

		t.is(
			(await daemon.shell('cd "$1"; rm a.json; mv bad a.json; ls; cp bad a.json; cat a.json')).stdout,
			'bad\n',
		);
	},
);

/** Programs that replace `a.json` with the invalid `new/a.json`, and the input of each. */
const REPLACING_PROGRAMS: readonly (readonly [command: string, input: string])[] = [
	['gzip -c $N >a.json.gz; gunzip -f a.json.gz', 'a.json.gz'],
	['gzip </dev/null >a.json.gz; gunzip -f a.json.gz', 'a.json.gz'],
	['tar -C ${N%/*} -c a.json | tar -x', '$N'],
	['install $N a.json', '$N'],
	['cp -b $N a.json', '$N'],
	['sed -i.bak s/1// a.json', 'a.json.bak'],
	['git --git-dir ${N%/*}/.git --work-tree . checkout -f', '$N'],
	...bySize<readonly (readonly [string, string])[]>({
		small: [],
		full: [
			['xz -c $N >a.json.xz; xz -df a.json.xz', 'a.json.xz'],
			['zstd -c $N >a.json.zst; zstd -df --rm a.json.zst', 'a.json.zst'],
			['bzip2 -c $N >a.json.bz2; bunzip2 -f a.json.bz2', 'a.json.bz2'],
			['zip -j a.zip $N; unzip -o a.zip', 'a.zip'],
			['cp --remove-destination $N a.json', '$N'],
			['mv $N a.json', '$N'],
			['diff -u a.json $N >a.diff; patch -b -B old- a.json a.diff', 'a.diff'],
			['rsync -b --backup-dir old --remove-source-files $N a.json', '$N'],
		],
	}),
];

nativeTest(NEEDS, 'a file and the input survive any program whose replacement is rejected', async t => {
	await using daemon = new LocalDaemon();
	await startWithValidator(daemon);
	const prepare = `cd "$1"; N="$1"/../new/a.json`;
	await daemon.shell(`${prepare}; chown 12:34 a.json; chmod 640 a.json; mkdir ../new; cd ../new; echo { >a.json
		git init -q; git add .; git -c user.name=a -c user.email=a@example.org commit -qm a`);
	const expectFormer = async (what: string): Promise<void> => {
		const {stdout} = await daemon.shell(`cd "$1"; cat a.json; stat -c '%u:%g %a' a.json`);
		t.is(stdout, `${OLD}12:34 640\n`, what);
	};
	for (const [command, input] of REPLACING_PROGRAMS) {
		const {stdout} = await daemon.shell(`${prepare}; { ${command}; } >&2; test -s ${input} && echo kept`);
		t.is(stdout, 'kept\n', command);
		await expectFormer(command);
	}
	const reject = 'put(fd, "{")\ntry: os.close(fd)\nexcept OSError: pass';
	for (const code of [
		`A = M + "/a.json"; os.rename(A, M + "/former"); ${CREATE}; put(fd, "{"); os.close(fd)`,
		`${REMOVE}; ${CREATE}; ${reject}\nos.chmod(A, 0o666)`,
		`${REMOVE}; ${CREATE}; ${reject}\nos.setxattr(A, "user.a", b"")`,
		`${REMOVE}; ${CREATE}; put(fd, "{")\ntry: os.fsync(fd)\nexcept OSError: os.unlink(A)`,
		`${REMOVE}; ${CREATE}; os.dup(fd)\ntry: os.close(fd)\nexcept OSError: os.unlink(A)`,
	]) {
		t.is(await runPython(daemon, code), 'ECANCELED', code);
		await expectFormer(code);
	}
	const removeTwice = `${REMOVE}; ${CREATE}; ${reject}\ntry: os.unlink(A)\nexcept OSError: os.unlink(A)`;
	t.is(await runPython(daemon, removeTwice), 'ok', 'only one removal counts as cleanup');
	const draft = `A = M + "/draft.json"; open(A, "w").write("1"); os.rename(A, M + "/a.json"); ${CREATE}; ${reject}`;
	await runPython(daemon, draft);
	await waitFor(async () => (await daemon.shell('test -e "$1"/draft.json')).exitCode !== 0, {
		what: 'a draft that was moved into place does not return',
	});
	t.like(await daemon.shell(`${prepare}; install $N a.json; rm a.json`), {exitCode: 0}, 'by another process');
});
