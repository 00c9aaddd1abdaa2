/** Checks that the benchmarks run and verify their operations. The measured values are ignored. */
import {fileURLToPath} from 'node:url';
import {run} from '../support/child.ts';
import {repositoryPath} from '../support/programs.ts';
import {nativeTest} from '../support/requirements.ts';
import {bySize} from '../support/size.ts';

const PROGRAM = fileURLToPath(new URL('../../bench/run.js', import.meta.url));
const LEASES = fileURLToPath(new URL('../../bench/leases.js', import.meta.url));

nativeTest(['root', 'fuse', 'gluster'], 'the benchmark completes one round over GlusterFS', async t => {
	const operations = bySize({small: ['create'], full: ['stat-absent', 'open-read', 'create', 'readdir']});
	const only = operations.flatMap(name => ['--only', name]);
	const args = ['--quick', '--milliseconds', '40', '--group', 'tls', ...only];
	const {code, stdout, stderr} = await run(process.execPath, [PROGRAM, ...args], 100_000);
	t.is(code, 0, stderr);
	for (const name of operations)
		for (const row of ['baseline', 'without TLS'])
			for (const clients of [1, 8]) t.regex(stdout, new RegExp(`^${name} ${clients} ${row}: [1-9]`, 'm'));
});

nativeTest(['root', 'fuse', 'gluster'], 'the lease benchmark compares two clusters', async t => {
	const small = {create: 'create in a burst'};
	const rows = bySize<Record<string, string>>({
		small,
		full: {
			...small,
			'first-grep': 'first `grep -r`, against the bare mount',
			'read-pause': 'open, read, close after a pause',
		},
	});
	const only = Object.keys(rows).flatMap(name => ['--only', name]);
	const args = ['--baseline', repositoryPath, '--files', '100', '--rounds', '1', ...only];
	const {code, stdout, stderr} = await run(process.execPath, [LEASES, ...args], 300_000);
	t.is(code, 0, stderr);
	for (const title of Object.values(rows))
		t.regex(stdout, new RegExp(`^\\| ${title}, ms \\| \\d.*met\\W+$`, 'm'));
});
