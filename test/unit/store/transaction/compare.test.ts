/** Which changes of other writers are conflicts for a transaction. */
import {execFileSync} from 'node:child_process';
import {mkdtempSync, rmSync} from 'node:fs';
import {open} from 'node:fs/promises';
import {tmpdir} from 'node:os';
import {join} from 'node:path';
import test from 'ava';
import {scanTree} from '../../../../src/store/tree/scan.ts';
import {compareTree} from '../../../../src/store/transaction/compare.ts';
import {formatStamp, type TransactionRequest} from '../../../../src/store/transaction/manifest.ts';
import {type TransactionVolume} from '../../../../src/store/transaction/volume.ts';
import {assumeBytePath} from '../../../../src/system/util/byte-path.ts';

test('changes of excluded paths are no conflicts', async t => {
	const root = mkdtempSync(join(tmpdir(), 'hekafs-compare-'));
	t.teardown(() => rmSync(root, {recursive: true}));
	const sh = (script: string) => execFileSync('sh', ['-ec', script], {cwd: root});
	sh('mkdir p; cd p; touch changed.pid removed.pid changed');
	const before = await scanTree(root, {signal: new AbortController().signal});
	sh('cd p; echo 1 | tee changed.pid added.pid changed added; rm removed.pid; mkdir run');
	const forEach: TransactionVolume['forEach'] = async (_base, items, locate, use) => {
		for (const item of items) {
			await using directory = await open(join(root, locate(item)));
			await use(item, directory.fd, -1);
		}
		return true;
	};
	const request: TransactionRequest = {
		verb: 'apply',
		top: 'p',
		author: '',
		message: '',
		pid: 1,
		source: '',
		times: 'none',
		changes: [],
		expected: [...before].map(([path, entry]) => [path, formatStamp(entry)]),
		conflicts: 'tree',
		exclude: ['*.pid', '/run/'],
	};
	const listChanged = async (more?: Partial<TransactionRequest>): Promise<string[]> => {
		const {changed} = await compareTree({forEach}, {...request, ...more}, async () =>
			Promise.resolve(undefined),
		);
		return [...changed].map(String).sort();
	};
	t.deepEqual(await listChanged(), ['p/added', 'p/changed']);
	const excluded = ['p/changed.pid', 'p/removed.pid', 'p/run'].map(assumeBytePath);
	t.deepEqual(await listChanged({excluded}), ['p/added', 'p/added.pid', 'p/changed']);
});
