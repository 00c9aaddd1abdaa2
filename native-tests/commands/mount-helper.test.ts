/** Tests the mount(8) and umount(8) helpers with this clone's daemon instead of the installed one. */
import {chmodSync, writeFileSync} from 'node:fs';
import path from 'node:path';
import {LocalDaemon} from '../support/daemon/local-daemon.ts';
import {hekafsdPath, hfsConfigPath, repositoryPath} from '../support/programs.ts';
import {nativeTest, soakTest} from '../support/requirements.ts';
import {type CommandResult} from '../support/lab/run-command.ts';

const helper = path.join(repositoryPath, 'packaging/mount.hekafs');

/** Runs the mount helper for a test daemon, as mount(8) would. */
const mount = async (daemon: LocalDaemon, ...args: readonly string[]): Promise<CommandResult> => {
	const program = path.join(daemon.directory, 'hekafsd');
	writeFileSync(program, `#!/bin/sh\nexec "${process.execPath}" "${hekafsdPath}" "$@"\n`);
	chmodSync(program, 0o755);
	return daemon.exec([helper, 'hekafs', daemon.mountpoint, ...args], {
		env: {HEKAFSD: program},
	});
};

/** Runs the umount helper with this clone's hfs_config. */
const umount = async (daemon: LocalDaemon): Promise<CommandResult> => {
	const program = path.join(daemon.directory, 'hfs_config');
	writeFileSync(program, `#!/bin/sh\nexec "${process.execPath}" "${hfsConfigPath}" "$@"\n`);
	chmodSync(program, 0o755);
	return daemon.exec([path.join(repositoryPath, 'packaging/umount.fuse.hekafs'), daemon.mountpoint, '-n'], {
		env: {HFS_CONFIG: program},
	});
};

/** Converts the test daemon's flags to mount options. */
const formatMountOptions = (daemon: LocalDaemon): string => {
	const flags = daemon.flags();
	return flags
		.flatMap((flag, index) =>
			flag.startsWith('--') && flag !== '--mountpoint' ? [`${flag.slice(2)}=${flags[index + 1]!}`] : [],
		)
		.join(',');
};

nativeTest(['root', 'fuse'], 'rejects unsupported options with the exit codes of mount(8)', async t => {
	await using daemon = new LocalDaemon();
	const checkRefusal = async (list: string, message: RegExp): Promise<void> => {
		const result = await mount(daemon, '-o', list);
		t.is(result.exitCode, 1, result.stderr);
		t.regex(result.stderr, message);
	};
	await checkRefusal('ro', /cannot be mounted read-only/);
	await checkRefusal('noise', /unknown option 'noise'/);
	await checkRefusal(
		`${formatMountOptions(daemon)},write-wiat=3`,
		/--write-wiat(.|\n)*Did you mean --write-wait\?/,
	);
	t.is((await mount(daemon, '-f', '-o', formatMountOptions(daemon))).exitCode, 0);
	t.is(daemon.mountedType(), undefined, '-f mounts nothing');
});

soakTest(['root', 'fuse'], 'the unmount helper leaves another daemon alone', async t => {
	await using one = new LocalDaemon();
	await using other = new LocalDaemon();
	await one.start();
	await other.start();
	const unmounted = await umount(one);
	t.is(unmounted.exitCode, 0, unmounted.stderr);
	t.is(one.mountedType(), undefined);
	t.is((await other.hfs('status')).exitCode, 0);
	const again = await umount(one);
	t.is(again.exitCode, 32);
	t.regex(again.stderr, /no hekafsd serves/);
});
