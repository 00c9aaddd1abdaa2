import test from 'ava';
import {holdsInitialTreeOnly} from '../../../src/heal/unused-filesystem.ts';
import {buildInitialTree, type InitialFile} from '../../../src/heal/initial-tree.ts';
import {FS, serverOf, uuidOf} from '../../support/sets.ts';
import {runImmediately, memoryStore, MemoryTree} from '../../support/memory-store.ts';

test('distinguishes user files from the initial tree', async t => {
	const members = [{uuid: uuidOf(2), addresses: ['h2', 'alias']}];
	const made = buildInitialTree({filesystemId: FS, servers: [serverOf(1)], members});
	const holdsTree = async (tree: readonly InitialFile[]): Promise<boolean> => {
		const memory = new MemoryTree();
		for (const entry of tree)
			memory.write(entry.path, entry.kind === 'dir' ? {kind: 'dir'} : {kind: 'file', data: entry.content});
		return holdsInitialTreeOnly(memoryStore(memory, {}, runImmediately));
	};
	const holds = async (...more: readonly InitialFile[]): Promise<boolean> => holdsTree([...made, ...more]);
	const makeFile = (path: string, content: string): InitialFile => ({
		kind: 'file',
		path,
		mode: 0o644,
		content,
	});
	t.true(await holdsTree([]));
	t.true(await holds());
	t.false(await holds({kind: 'dir', path: 'tenants/acme', mode: 0o755}));
	t.false(await holds(makeFile('greeting', '')));
	t.false(await holds(makeFile(`nodes/${uuidOf(2)}/haproxy.cfg`, '')));
	t.false(await holds(makeFile(`nodes/${uuidOf(2)}/bricks/one`, '')));
	// As `init --from` fills it.
	const nodes: InitialFile = {kind: 'dir', path: 'nodes', mode: 0o755};
	t.true(await holdsTree([nodes]));
	t.false(
		await holdsTree([nodes, {...nodes, path: 'nodes/h1'}, makeFile('nodes/h1/haproxy.cfg', 'global\n')]),
	);
	t.false(await holdsTree([makeFile('README', 'Our own configuration.\n')]));
	t.false(await holdsTree([makeFile('filesystem', 'ext4\n')]));
});
