/** Tests how the state file is written while its disk does not respond. */
import {mkdtempSync, rmSync} from 'node:fs';
import {readFile} from 'node:fs/promises';
import {tmpdir} from 'node:os';
import {join} from 'node:path';
import test from 'ava';
import {execa} from 'execa';
import {NodeStateStore} from '../../../src/heal/node-state-store.ts';
import {type NodeState} from '../../../src/membership/node-state.ts';
import {setOf} from '../../support/sample-set.ts';

const set = setOf(3, 1, 2);
const state: NodeState = {
	format: 2,
	filesystemId: set.filesystemId,
	set,
	closed: 0,
	pending: null,
	brick: null,
	founding: false,
	retired: null,
};

test('fails a waiting write when the disk is reported as stalled, and writes again afterwards', async t => {
	const directory = mkdtempSync(join(tmpdir(), 'hekafs-state-'));
	t.teardown(() => rmSync(directory, {recursive: true}));
	const store = new NodeStateStore(directory);
	// Opening the temporary file blocks until the FIFO has a reader.
	const temporary = join(directory, 'state.json.next');
	await execa('mkfifo', [temporary]);
	const waiting = store.write(state);
	store.setStall('the disk is stalled');
	const error = {code: 'HEKAFS_STATE_UNREADABLE', message: /state\.json: the disk is stalled/};
	await t.throwsAsync(waiting, error);
	await t.throwsAsync(store.remove(), error);
	store.setStall(undefined);
	const later = store.write({...state, closed: 7});
	await readFile(temporary);
	await later;
	t.is(store.read()?.closed, 7);
});
