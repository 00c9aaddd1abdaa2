/** Checks that the benchmark runs and prints its table. The measured values are ignored. */
import {fileURLToPath} from 'node:url';
import {run} from '../support/child.ts';
import {LAB, soakTest} from '../support/requirements.ts';
import {bySize} from '../support/size.ts';

const PROGRAM = fileURLToPath(new URL('../../bench/run.js', import.meta.url));

// etcd is omitted, because installing its package starts a service.
soakTest([...LAB, 'gluster', 'rsync'], 'the benchmark compares this build with a bare mount', async t => {
	const selection = bySize({
		small: ['--columns=this,bare', '--only=quiet,create'],
		full: ['--columns=this,baseline,bare', '--skip=used'],
	});
	const args = [
		...selection,
		'--files=10',
		'--many-files=200',
		'--new-files=10',
		'--tree-files=20',
		'--rounds=1',
		'--kinds',
	];
	const {code, stdout, stderr} = await run(process.execPath, [PROGRAM, ...args], 900_000);
	t.is(code, 0, stderr);
	for (const unit of ['ms', 'requests'])
		t.regex(stdout, new RegExp(`^\\| create in a burst: ${unit}( \\| [1-9][^|]*){2,} \\|$`, 'm'));
	t.regex(stderr, /create, bare, per file: .*CREATE 3\.00/);
});
