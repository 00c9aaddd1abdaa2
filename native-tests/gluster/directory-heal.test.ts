/** The directories that a brick has missed are healed in one pass, without a self-heal daemon (GLUSTER.md G51). */
import {parseReplicateState, REPLICATE_META} from '../../src/gluster/client-mount.ts';
import {healDirectories} from '../../src/gluster/directory-heal.ts';
import {GlusterLab} from '../support/gluster/gluster-lab.ts';
import {runOrThrow} from '../support/lab/run-command.ts';
import {nativeTest} from '../support/requirements.ts';
import {waitFor} from '../support/wait-for.ts';

const DEPTH = 12;

const runIn = async (directory: string, script: string): Promise<string> =>
	runOrThrow([], ['sh', '-ec', `cd "$1"; ${script}`, 'sh', directory]);

const listTree = async (brick: string): Promise<string> =>
	runIn(brick, 'find * -printf "%p %y %m\\n" | sort');

nativeTest(
	['root', 'fuse', 'gluster'],
	'heals new, moved and removed directories, parents first',
	async t => {
		await using lab = await GlusterLab.create();
		for (const n of [1, 2]) {
			await lab.prepare(n);
			await lab.start(n);
		}
		{
			await using mount = await lab.mount(2);
			const isConnected = async (): Promise<boolean | undefined> =>
				parseReplicateState(await runIn(mount.directory, `cat ${REPLICATE_META}`))?.up.every(Boolean);
			await waitFor(isConnected, {what: 'both bricks are connected'});
			await runIn(mount.directory, 'mkdir -p moved/old removed/old');
			await lab.stop(2);
			await runIn(
				mount.directory,
				`top=$PWD; rm -r removed; for i in $(seq ${DEPTH}); do mkdir -m 750 "$(printf 'd\\351')"; cd d?; done
			mv "$top/moved" .; mkdir moved/new`,
			);
		}
		await lab.start(2);
		const [source, sink] = [lab.brick(1).directory, lab.brick(2).directory];
		const missed = await listTree(sink);
		t.not(missed, await listTree(source));

		await healDirectories(source, ['cfs-2'], lab.mountOptions(2), () => false);
		t.is(await listTree(sink), missed, 'a cancelled heal changes nothing');

		await healDirectories(source, ['cfs-2'], lab.mountOptions(2), () => true);
		t.is(await listTree(sink), await listTree(source));
		for (const n of [1, 2]) await lab.stop(n);
		t.deepEqual(await lab.leftovers(), []);
	},
);
