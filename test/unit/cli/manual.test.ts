import {execFile, execFileSync, spawnSync} from 'node:child_process';
import {mkdtempSync, readFileSync, rmSync, statSync} from 'node:fs';
import {tmpdir} from 'node:os';
import {join} from 'node:path';
import {fileURLToPath} from 'node:url';
import test from 'ava';
import {parseDocumentedCommands} from '../../../native-tests/support/documents/documented.ts';
import {readManualCommands, readManualSection} from '../../../native-tests/support/documents/manual-page.ts';
import {listLeafCommands} from '../../../src/cli/manual/model.ts';
import {
	buildCliModel,
	buildSilentProgram,
	buildDaemonModel,
	renderManualPages,
} from '../../../src/cli/manual/pages.ts';
import {code, term, text} from '../../../src/cli/manual/roff.ts';
import {REASON_CODES} from '../../../src/membership/catalogue.ts';
import {SENTINELS} from '../../../src/overlay/virtual/sentinels.ts';

const help = async (program: string, ...words: readonly string[]): Promise<string> =>
	await new Promise((resolve, reject) => {
		const path = fileURLToPath(new URL(`../../../src/${program}`, import.meta.url));
		execFile(process.execPath, [path, ...words, '--help'], {timeout: 30_000}, (error, out) => {
			if (error === null) resolve(out);
			else reject(new Error(`${program} --help failed`, {cause: error}));
		});
	});

/** Returns the help of an hfs_config command without spawning a process. */
const renderHelp = (words: readonly string[]): string => {
	const command = words.reduce(
		(parent, word) => parent.commands.find(one => one.name() === word)!,
		buildSilentProgram(),
	);
	let out = '';
	command.configureOutput({writeOut: text => void (out += text)}).outputHelp();
	return out;
};

/** Strips the roff markup and joins the page into one line. */
const stripRoff = (roff: string): string =>
	roff
		.replaceAll(/\\f[BR]/g, '')
		.replaceAll('\\-', '-')
		.replaceAll('\\e', '\\')
		.replaceAll('\\(aq', "'")
		.replaceAll('\\(dq', '"')
		.replaceAll('\\(ti', '~')
		.replaceAll('\\(bu', '·')
		.replaceAll('...', '…')
		.replaceAll(/^\.(SH|SS|TP|PP|RS 4|RE|nf|fi)\b/gm, '')
		.replaceAll(/[\s`]+/g, ' ');

/** Extracts the flags, descriptions and examples from a help text. */
const extractHelpItems = (out: string): string[] => {
	const list: string[] = [];
	for (const line of out.split('\n')) {
		// "  --flag <value>  description"; the description continues on indented lines.
		const option = /^ {2}((?:-\w, )?--\S+(?: [<[]\S+)?)\s{2,}(.*)$/.exec(line);
		if (option !== null) list.push(option[1]!, option[2]!);
		else if (/^ {4,}\S/.test(line) && list.length > 0) list.push(line.trim());
		else if (/^ {2}hfs_config /.test(line)) list.push(line.trim());
	}
	return list
		.map(item => item.replaceAll(/[\s`]+/g, ' '))
		.filter(item => item !== 'display help for command');
};

const page = (name: string): string => {
	const roff = renderManualPages().get(name);
	if (roff === undefined) throw new Error(`no page ${name}`);
	return stripRoff(roff);
};

const listTerms = (name: string, title: string): readonly string[] =>
	readManualSection(name, title).match(/(?<=^\.TP\n\\fB).*(?=\\fR$)/gm) ?? [];

test('hfs_config(8) contains the help of every command', async t => {
	const manual = page('hfs_config.8');
	const commands = listLeafCommands(buildCliModel());
	t.true(commands.length >= 10);
	t.is(await help('cli/hfs-config.js', 'retire'), renderHelp(['retire']));
	for (const [words] of commands) {
		const shown = renderHelp(words);
		t.regex(shown, /^Examples?: .*\n {2}\S/m, `${words.join(' ')} has an example`);
		const found = extractHelpItems(shown);
		t.true(found.length > 0, words.join(' '));
		for (const item of found.filter(one => one !== '-h, --help'))
			t.true(manual.includes(item), `${words.join(' ')}: ${item}`);
	}
});

test('hekafsd(8) contains hekafsd --help', async t => {
	const manual = page('hekafsd.8');
	const found = extractHelpItems(await help('daemon/hekafsd.js'));
	t.true(found.includes('--write-wait <s>'));
	for (const item of found) t.true(manual.includes(item), item);
});

// This file runs as dist/test/unit/cli/manual.test.js.
const helper = (name: string): string =>
	fileURLToPath(new URL(`../../../../packaging/${name}`, import.meta.url));
const call = (name: string, ...args: readonly string[]) =>
	spawnSync('sh', [helper(name), ...args], {encoding: 'utf8', timeout: 10_000});

test('mount.hekafs(8) matches the options and exit codes of the mount helpers', t => {
	const manual = page('mount.hekafs.8');
	for (const name of ['mount.hekafs', 'umount.fuse.hekafs']) {
		const {status, stdout} = call(name, '--help');
		t.is(status, 0);
		const example = /^Example:\n {2}(.+)$/m.exec(stdout)?.[1];
		t.true(example !== undefined && manual.includes(example), stdout);
	}
	for (const {long, value} of buildDaemonModel().options)
		if (value !== undefined && long !== '--mountpoint')
			t.true(manual.includes(` ${long.slice(2)}=<${value}> `), long);
	const ignored = [...readFileSync(helper('mount.hekafs'), 'utf8').matchAll(/^\t([^()\n]+)\) ;;$/gm)]
		.flatMap(([, patterns]) => patterns!.split(' | '))
		.filter(pattern => pattern !== "''");
	t.deepEqual(ignored, /options are ignored: ([^.]*)/.exec(manual)?.[1]?.split(', '));
	const samples = ignored.map(pattern => pattern.replace('*', 'a')).join();
	t.is(call('mount.hekafs', 'hekafs', '/nowhere', '-f', '-o', samples).status, 0);
	const wrong = call('mount.hekafs', 'hekafs', '/nowhere', '-f', '-o', `${samples},noise`);
	t.deepEqual([wrong.status, wrong.stderr.includes("'noise'")], [1, true]);
	const codes = [...readFileSync(helper('mount.hekafs'), 'utf8').matchAll(/\bexit (\d+)\b/g)];
	t.deepEqual(
		[...new Set(codes.map(([, code]) => Number(code)))].toSorted((a, b) => a - b),
		listTerms('mount.hekafs.8', 'EXIT STATUS').map(Number),
	);
});

test('the setup commands in hekafs(7) appear in the setup guide, which a native test runs', t => {
	const commands = readManualCommands('hekafs.7', 'A CLUSTER OF THREE');
	t.true(commands.length >= 4);
	const guide = readFileSync(
		fileURLToPath(new URL('../../../../docs/guides/SETUP.md', import.meta.url)),
		'utf8',
	);
	const documented = new Set(parseDocumentedCommands(guide).map(({command}) => command));
	for (const command of commands) t.true(documented.has(command), command);
});

const tourLockCommands = (): readonly string[] =>
	[
		...readFileSync(new URL('../../../../docs/tutorial/TOUR.md', import.meta.url), 'utf8').matchAll(
			/^h\d# (.*\/\.lock\b.*)$/gm,
		),
	].map(([, command]) => command!);

for (const [where, commands] of [
	['hekafs(7)', readManualCommands('hekafs.7', 'LOCKS')],
	['the tour', tourLockCommands()],
] as const)
	test(`the flock recipe of ${where} creates a 0600 lock file and leaves the data readable`, t => {
		const root = mkdtempSync(join(tmpdir(), 'hekafs-recipe-'));
		t.teardown(() => rmSync(root, {recursive: true}));
		const setup = ['umask 022', 'mkdir -p tenants/acme', 'echo 1 >tenants/acme/uid'];
		const script = [...setup, ...commands].join('\n').replaceAll('/etc/hekafs', root);
		execFileSync('sh', ['-ec', script], {cwd: root});
		t.is(statSync(join(root, 'tenants/.lock')).mode & 0o777, 0o600);
		t.is(statSync(join(root, 'tenants/acme/uid')).mode & 0o777, 0o644);
	});

test('hekafs(7) names every virtual file and reason', t => {
	t.deepEqual(
		listTerms('hekafs.7', 'VIRTUAL FILES'),
		SENTINELS.map(({name}) => name),
	);
	for (const code of REASON_CODES) t.true(page('hekafs.7').includes(code), code);
});

test('escapes text that roff would interpret', t => {
	t.is(
		[text(".so /etc/passwd's `b-c`"), code('a\\nb', "'quoted"), term('.TH', '~')].join('\n'),
		`.PP
\\&.so /etc/passwd\\(aqs \\fBb\\-c\\fR
.PP
.RS 4
.nf
a\\enb
\\(aqquoted
.fi
.RE
.TP
\\fB\\&.TH\\fR
\\(ti`,
	);
});
