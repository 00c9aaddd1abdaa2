/** Nodes that decide or complete a transaction late, or after an interrupted attempt. */
import * as fs from 'node:fs';
import {tmpdir} from 'node:os';
import {join} from 'node:path';
import test, {type ExecutionContext} from 'ava';
import {Gate} from '../../../../src/membership/gate.ts';
import {type Generation} from '../../../../src/membership/ids.ts';
import {REMOVED, TransactionDirectory} from '../../../../src/store/transaction/directory.ts';
import {toStagedName, type TransactionManifest} from '../../../../src/store/transaction/manifest.ts';
import {rollForward} from '../../../../src/store/transaction/roll-forward.ts';
import {TransactionVolume} from '../../../../src/store/transaction/volume.ts';
import {openBacking} from '../../../../src/system/backing/backing.ts';
import {assumeBytePath} from '../../../../src/system/util/byte-path.ts';
import {createStoreNode} from '../../../support/store-node.ts';

const readState = (file: string) => {
	const {mode, uid, gid, size} = fs.statSync(file);
	const ino = fs.statSync(file, {bigint: true}).ino.toString(16).padStart(16, '0');
	return {ino, mode, uid, gid, size, mtimeSec: 0, mtimeNsec: 0, ctimeMs: 0, xattrs: []};
};

/** Stages a transaction that narrows the directory `d`, replaces `d/a` and `d/b`, and removes `d/c`. */
const setUp = async (t: ExecutionContext) => {
	const root = fs.mkdtempSync(join(tmpdir(), 'hekafs-transaction-'));
	const backing = openBacking({root});
	t.teardown(async () => {
		await backing[Symbol.asyncDispose]();
		fs.rmSync(root, {recursive: true});
	});
	// Cast: the test has only one mount.
	const [gate, generation] = [new Gate(), 1 as Generation];
	gate.set({state: 'open', generation, epoch: 1, degraded: false, unhealed: false});
	const node = {...createStoreNode(gate, t.log), self: 'a', current: {generation, backingFor: () => backing}};
	const transaction = new TransactionDirectory(new TransactionVolume(node, 'transaction'), '1');
	await transaction.create();
	const at = (path: string): string => join(root, path);
	const staged = (path: string, directory = ''): string =>
		join(root, transaction.files, directory, toStagedName(assumeBytePath(path)));
	fs.mkdirSync(at('d'));
	for (const path of ['d/a', 'd/b', 'd/c']) fs.writeFileSync(at(path), 'old');
	for (const path of ['d/a', 'd/b']) fs.writeFileSync(staged(path), 'new');
	const states = {
		d: {...readState(at('d')), mode: 0o40700},
		'd/a': readState(staged('d/a')),
		'd/b': readState(staged('d/b')),
		'd/c': null,
	};
	const manifest: TransactionManifest = {
		note: {id: '1', verb: 'apply', top: 'd', author: '', message: '', changes: 4, beforeMs: 0},
		pid: 1,
		times: 'none',
		hasLinks: false,
		entries: Object.entries(states).map(([path, after]) => ({
			path: assumeBytePath(path),
			parent: '1',
			before: readState(at(path)),
			after,
		})),
	};
	const list = (): string[] => [
		(fs.statSync(at('d')).mode & 0o777).toString(8),
		...fs.readdirSync(at('d')).map(name => `${name}=${fs.readFileSync(at(`d/${name}`), 'utf8')}`),
	];
	const recover = async () => rollForward(transaction, manifest, true, undefined);
	return {transaction, manifest, at, staged, list, recover};
};

test('completes renames that have left both names', async t => {
	const {transaction, manifest, at, staged, list, recover} = await setUp(t);
	fs.linkSync(at('d/c'), staged('d/c', REMOVED));
	fs.rmSync(at('d/a'));
	fs.linkSync(staged('d/a'), at('d/a'));
	t.deepEqual(await recover(), []);
	await transaction.remove(manifest);
	t.deepEqual(list(), ['700', 'a=new', 'b=new']);
	t.false(fs.existsSync(at(transaction.path)));
});

test('a node that resumes after another has finished reverts no later change', async t => {
	const {transaction, manifest, at, list, recover} = await setUp(t);
	await rollForward(transaction, manifest, false, async step => {
		if (step !== 'commit:placed-one') return;
		await recover();
		t.deepEqual(list(), ['700', 'a=new', 'b=new']);
		fs.chmodSync(at('d'), 0o750);
		fs.renameSync(at('d/b'), at('d/c'));
	});
	t.deepEqual(await recover(), []);
	t.deepEqual(list(), ['750', 'a=new', 'c=new']);
});

test('a resurrected transaction neither replaces nor removes a later file', async t => {
	const {at, list, recover} = await setUp(t);
	for (const name of ['b', 'c']) fs.writeFileSync(at(name), 'later');
	for (const name of ['b', 'c']) fs.renameSync(at(name), at(`d/${name}`));
	t.deepEqual(await recover(), ['d/b']);
	t.deepEqual(list(), ['700', 'a=new', 'b=later', 'c=later']);
});

test('a late abort receives the committed manifest', async t => {
	const {transaction, manifest} = await setUp(t);
	await transaction.decide(manifest);
	t.deepEqual(await transaction.decide('abort'), manifest);
});

test('a late commit fails at each step of the cleanup after an abort', async t => {
	const {transaction, manifest, at} = await setUp(t);
	const other = new TransactionDirectory(transaction.volume, transaction.id);
	const decisions = new Set([await other.decide('abort')]);
	for (const name of ['files', 'decision', '']) {
		fs.rmSync(join(at(transaction.path), name), {recursive: true});
		decisions.add(await transaction.decide(manifest));
	}
	t.deepEqual([...decisions], ['abort', null]);
});
