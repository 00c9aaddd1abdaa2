/** Each serving thread has the copy open, and such threads come and go. */
import {once} from 'node:events';
import fs from 'node:fs';
import {tmpdir} from 'node:os';
import {join} from 'node:path';
import {Worker} from 'node:worker_threads';
import test from 'ava';
import {CopyStore} from '../../../src/copy/store.ts';
import {descriptorsTo} from '../../support/descriptors.ts';
import {directoryNode} from '../../support/copy-trees.ts';

const READER = `
import {parentPort, workerData} from 'node:worker_threads';
const {CopyView} = await import(workerData.module);
const index = new CopyView(workerData.directory).open(1);
parentPort.once('message', () => undefined);
parentPort.postMessage(index !== undefined);
`;

test('a thread that ends leaves no descriptor of the copy behind', async t => {
	const directory = fs.mkdtempSync(join(tmpdir(), 'hekafs-copy-view-'));
	t.teardown(() => fs.rmSync(directory, {recursive: true}));
	const store = new CopyStore(directory);
	store.open();
	const facts = {checkedMs: 1, updatedMs: 2, quiet: true, filesystem: '0f9d2a4c-0000-4000-8000-000000000001'};
	store.publish({root: 1n, nodes: new Map([[1n, directoryNode(1n, new Map())]])}, facts, 0).close();
	store.close();
	t.is(descriptorsTo(directory), 0);
	const module = new URL('../../../src/overlay/generations/copy-view.js', import.meta.url).href;
	const reader = new Worker(new URL(`data:text/javascript,${encodeURIComponent(READER)}`), {
		workerData: {directory, module},
	});
	t.deepEqual(await once(reader, 'message'), [true]);
	t.is(descriptorsTo(directory), 2, 'the index and the pack');
	reader.postMessage('end');
	await once(reader, 'exit');
	t.is(descriptorsTo(directory), 0);
});
