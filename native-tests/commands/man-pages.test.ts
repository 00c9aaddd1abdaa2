/** Checks that man(1) renders the manual pages without warnings. Fails on a machine without man. */
import {mkdtemp, rm, writeFile} from 'node:fs/promises';
import {tmpdir} from 'node:os';
import {join} from 'node:path';
import test from 'ava';
import {renderManualPages} from '../../src/cli/manual/pages.ts';
import {runCommand} from '../support/lab/run-command.ts';

const pages = renderManualPages();

test('both programs and the filesystem have a manual page', t => {
	for (const name of ['hekafsd.8', 'hfs_config.8', 'hekafs.7']) t.true(pages.has(name), name);
});

for (const [name, roff] of pages) {
	test(`man shows ${name} without a warning`, async t => {
		const directory = await mkdtemp(join(tmpdir(), 'hekafs-man-'));
		t.teardown(async () => rm(directory, {recursive: true}));
		const file = join(directory, name);
		const render = async (source: string): Promise<{shown: string; warnings: string}> => {
			await writeFile(file, source);
			const {exitCode, stdout, stderr} = await runCommand(
				[],
				['man', '--warnings', '--local-file', '-E', 'UTF-8', '-Tutf8', file],
			);
			t.is(exitCode, 0, stderr);
			return {shown: stdout, warnings: stderr};
		};
		const {shown, warnings} = await render(roff);
		t.is(warnings, '');
		t.regex(shown, /hekafs\(7\)|hekafsd\(8\)/);
		// Control: an unknown roff request does produce a warning.
		t.not((await render(`${roff}.nosuchrequest\n`)).warnings, '');
	});
}
