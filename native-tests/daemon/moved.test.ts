/**
 * GlusterFS rejects the rename flag that mv(1) tries first. The retry must not duplicate the journal record or the
 * validation.
 */
import {GlusterLab} from '../support/gluster/gluster-lab.ts';
import {LocalDaemon} from '../support/daemon/local-daemon.ts';
import {PluginFolder} from '../support/daemon/plugin-folder.ts';
import {soakTest} from '../support/requirements.ts';

soakTest(['root', 'fuse', 'gluster'], 'mv produces one journal record and one rejection', async t => {
	await using lab = await GlusterLab.create();
	await lab.prepare(1);
	await lab.start(1);
	await using mount = await lab.mount(1);
	await using daemon = new LocalDaemon();
	const plugins = new PluginFolder(daemon);
	plugins.validator('json.mjs', ['*.json'], 'JSON.parse(file.text)');
	await daemon.start({...plugins.flags, '--backend': `local:${mount.directory}`});
	const moved = await daemon.shell('cd "$1" && echo { >new && mv new old && mv old old.json');
	t.regex(moved.stderr, /Operation canceled/);
	const log = (await daemon.hfs('log', '--json')).stdout.trim().split('\n');
	const renames = log
		.map(line => JSON.parse(line) as {operation?: string; path?: string; result?: string})
		.filter(({operation}) => operation === 'rename');
	t.deepEqual(
		renames.map(({path, result}) => [path, result]),
		[['new', 'ok']],
	);
	const rejected = (await daemon.shell('cat "$1"/.hekafs/rejected')).stdout;
	t.is(rejected.split('\n').length - 1, 1, rejected);
});
