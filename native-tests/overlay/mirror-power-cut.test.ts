/** The mirror's disk loses power after files were replaced. Afterwards no file is torn or missing. */
import * as fs from 'node:fs';
import {join} from 'node:path';
import {FILESYSTEM, ScratchMirror, until} from '../../test/support/scratch-mirror.ts';
import {nativeTest} from '../support/requirements.ts';
import {runOrThrow} from '../support/lab/run-command.ts';

/** More files than the updater syncs individually in a new directory. */
const NAMES = Array.from({length: 80}, (_, n) => `d${n % 4}/f${n}`);
/** Without `auto_da_alloc`, ext4 does not flush a renamed file's content implicitly. */
const MOUNT = 'mount -o loop,commit=300,noauto_da_alloc "$1" "$2"';
/**
 * EXT4_IOC_SHUTDOWN with flag 1 flushes the log, including renames, but no data. The script accepts only loop devices.
 */
const CUT = `import fcntl, os, struct, sys
disk = os.open(sys.argv[1], os.O_RDONLY)
if os.major(os.fstat(disk).st_dev) != 7: sys.exit('no loop device')
fcntl.ioctl(disk, 0x8004587d, struct.pack('I', 1))`;

nativeTest(['root'], 'after a power cut each mirrored file has its old or its new content', async t => {
	const mirror = new ScratchMirror(t);
	const image = join(mirror.tree, '..', 'disk');
	const shell = async (script: string) =>
		runOrThrow([], ['sh', '-ec', script, 'sh', image, mirror.directory]);
	const replace = (name: string, version: number): void => {
		mirror.write(`${name}.new`, `${name} ${version}`);
		fs.renameSync(mirror.at(`${name}.new`), mirror.at(name));
		mirror.ring.noteName(Buffer.from(name), {isRenamed: true});
	};
	for (const name of NAMES) replace(name, 1);
	await shell(`truncate -s 64M "$1"; mkfs.ext4 -q "$1"; mkdir "$2"; ${MOUNT}`);
	try {
		const updater = mirror.updater({onProblem: () => undefined});
		updater.follow({path: mirror.tree}, FILESYSTEM);
		await until('the first scan', () => updater.isComplete);
		for (const name of NAMES.slice(0, 20)) replace(name, 22);
		await until('the changes', () => updater.isComplete);
		await runOrThrow([], ['python3', '-c', CUT, mirror.directory]);
		await updater.stop();
		// Mounts a copy of the image, because another test's new namespace may pin the old loop device.
		await shell(`umount --lazy "$2"; cp --sparse=always "$1" "$1.copy"; mv "$1.copy" "$1"; ${MOUNT}`);
		const torn = NAMES.map(name => [name, mirror.read(name)] as const).filter(
			([name, content]) => content !== `${name} 1` && content !== `${name} 22`,
		);
		t.deepEqual(torn, []);
		t.is(mirror.view.readMetadata()?.filesystem, FILESYSTEM);
	} finally {
		await shell('umount --lazy "$2"');
	}
});
