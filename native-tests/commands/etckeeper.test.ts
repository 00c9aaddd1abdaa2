/** Runs packaging/etckeeper-ignore as etckeeper does. The hook keeps `/etc/hekafs` out of a repository of `/etc`. */
import {mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync} from 'node:fs';
import {tmpdir} from 'node:os';
import {join} from 'node:path';
import test from 'ava';
import {repositoryPath} from '../support/programs.ts';
import {runCommand} from '../support/lab/run-command.ts';

const HOOK = join(repositoryPath, 'packaging/etckeeper-ignore');
const METADATA = [
	"mkdir -p './hekafs/tenants/empty'",
	"maybe chmod 0644 'default/hekafs'",
	"maybe chmod 0700 'hekafs/keys'",
	"maybe chown 'hekafs' 'somebody/file'",
	"maybe chmod 0755 'hekafs'",
];

test('the hook untracks and ignores everything under the mount point, and --remove undoes the ignore rule', async t => {
	const etc = mkdtempSync(join(tmpdir(), 'hekafs-etc-'));
	t.teardown(() => rmSync(etc, {recursive: true}));
	const read = (name: string): string => readFileSync(join(etc, name), 'utf8');
	const run = async (command: readonly string[]): Promise<string> => {
		const {exitCode, stdout, stderr} = await runCommand([], command, {env: {ETCKEEPER_DIR: etc}});
		t.is(exitCode, 0, `${command.join(' ')}: ${stderr}`);
		return stdout;
	};
	const git = async (...args: readonly string[]): Promise<string> =>
		run(['git', '-C', etc, '-c', 'user.name=root', '-c', 'user.email=root@localhost', ...args]);
	await run([HOOK]);
	for (const directory of ['hekafs/keys', 'default']) mkdirSync(join(etc, directory), {recursive: true});
	for (const name of ['hekafs/keys/one', 'hekafs-grant', 'default/hekafs', 'other'])
		writeFileSync(join(etc, name), 'text\n');
	// An admin's own line, without a trailing newline.
	writeFileSync(join(etc, '.gitignore'), '*.old');
	await git('init', '-q');
	await git('add', '-A');
	await git('commit', '-q', '-m', 'before');
	t.is((await git('ls-files', 'hekafs')).trim(), 'hekafs/keys/one');

	writeFileSync(join(etc, '.etckeeper'), `${METADATA.join('\n')}\n`);
	for (let time = 0; time < 2; time++) await run([HOOK, '-a']);
	writeFileSync(join(etc, 'hekafs/keys/two'), 'text\n');
	await git('add', '-A');
	t.is(await git('ls-files', 'hekafs', 'hekafs-grant'), '');
	t.is((await git('ls-files', 'default', 'other')).trim(), 'default/hekafs\nother');
	t.is(read('.gitignore'), '*.old\n/hekafs/\n/hekafs-*grant*\n');
	t.is(read('.etckeeper'), `${METADATA[1]}\n${METADATA[3]}\n`);
	t.is(read('hekafs/keys/one'), 'text\n');

	await run([HOOK, '--remove']);
	t.is(read('.gitignore'), '*.old\n/hekafs-*grant*\n');
	rmSync(join(etc, 'hekafs-grant'));
	await run([HOOK, '--remove']);
	t.is(read('.gitignore'), '*.old\n');
});
