/** The watches on a plugin folder. */
import {
	appendFileSync,
	chmodSync,
	linkSync,
	mkdirSync,
	mkdtempSync,
	realpathSync,
	rmSync,
	symlinkSync,
	writeFileSync,
} from 'node:fs';
import {tmpdir} from 'node:os';
import {join} from 'node:path';
import test, {type ExecutionContext} from 'ava';
import {FolderWatcher} from '../../../src/delivery/folder-watcher.ts';
import {withTimeout} from '../../../src/system/util/wait.ts';

const createDirectory = (t: ExecutionContext): string => {
	const directory = realpathSync(mkdtempSync(join(tmpdir(), 'hekafs-watch-')));
	t.teardown(() => rmSync(directory, {recursive: true}));
	return directory;
};

test('reports each kind of change of a plugin folder, from its creation on', async t => {
	const parent = createDirectory(t);
	const folder = join(parent, 'plugins');
	const hook = join(folder, 'hooks.d/hook');
	const changes = [
		() => mkdirSync(folder),
		() => mkdirSync(join(folder, 'hooks.d')),
		() => writeFileSync(hook, ''),
		() => chmodSync(hook, 0o755),
		() => linkSync(hook, join(parent, 'link')),
		() => appendFileSync(join(parent, 'link'), 'true'),
		() => chmodSync(parent, 0o755),
		() => rmSync(hook),
	];
	for (const change of changes) {
		let onChange = (): void => undefined;
		const reported = new Promise<void>(resolve => (onChange = resolve));
		const watcher = new FolderWatcher(folder, onChange);
		t.true(await watcher.renew());
		change();
		await withTimeout(reported, 30_000, () => t.fail(`not reported: ${String(change)}`));
		watcher.close();
	}
});

test('a plugin folder must be polled if it has a symbolic link, or is not on a local filesystem', async t => {
	const folder = createDirectory(t);
	symlinkSync('/bin/true', join(folder, 'link'));
	for (const path of [folder, join(folder, 'link/plugins'), '/proc/plugins']) {
		const watcher = new FolderWatcher(path, () => undefined);
		t.false(await watcher.renew(), path);
		watcher.close();
	}
});
