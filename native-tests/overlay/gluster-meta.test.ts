/** GlusterFS' virtual `.meta` directory cannot be reached or shadowed through the overlay. */
import {type ExecutionContext} from 'ava';
import {mountGeneration} from '../../src/gluster/client-mount.ts';
import {GlusterLab} from '../support/gluster/gluster-lab.ts';
import {type OverlayUnderTest, withOverlay} from '../support/overlay/overlay-under-test.ts';
import {nativeTest} from '../support/requirements.ts';

const assertHidden = async (t: ExecutionContext, {ok}: OverlayUnderTest): Promise<void> => {
	await ok('test -e $B/.meta/version; touch $M/file; mkdir $M/directory');
	for (const command of ['stat $M/.meta', 'cat $M/.meta/version', 'rmdir $M/.meta', 'mv $M/.meta $M/other'])
		t.regex(await ok(`${command} 2>&1 || true`), /No such file or directory/, command);
	for (const command of ['tee </dev/null', 'mkdir', 'mkfifo', 'ln -s file', 'ln $M/file', 'mv $M/directory'])
		t.regex(await ok(`${command} $M/.meta 2>&1 || true`), /Operation not permitted/, command);
	t.notRegex(await ok('ls -A $M'), /\.meta/);
	t.is(await ok('echo x >$M/directory/.meta; ls -A $M/directory; cat $M/directory/.meta'), '.meta\nx');
};

nativeTest(['root', 'fuse', 'gluster'], 'hides .meta in the root of GlusterFS', async t => {
	await using lab = await GlusterLab.create();
	await lab.prepare(1);
	await lab.start(1);
	await using mount = await mountGeneration(lab.mountOptions(1));
	await withOverlay(t, async overlay => assertHidden(t, overlay), {backing: mount.directory});
});
