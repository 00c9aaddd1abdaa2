/**
 * A failed append must not truncate data that other nodes have appended (findings/fuse-failed-append-cuts-file.sh).
 */
import {join} from 'node:path';
import {mountGeneration} from '../../src/gluster/client-mount.ts';
import {EXPORTED, FILESYSTEM_ID, GlusterLab} from '../support/gluster/gluster-lab.ts';
import {nativeTest} from '../support/requirements.ts';
import {runOrThrow} from '../support/lab/run-command.ts';
import {failingVolfile} from '../support/gluster/volfiles.ts';

/** $1: a mount. $2: a second mount in which writes fail. $3: the path for a FIFO. Prints the file's final content. */
const SCRIPT = `
until echo first >"$1/log" && grep -q first "$2/log"; do sleep 0.1; done 2>/dev/null
mkfifo "$3"
dd if="$3" of="$2/log" oflag=append,direct conv=notrunc bs=7 2>/dev/null &
exec 4>"$3"
until ls -l /proc/$!/fd | grep -q "$2/log"; do kill -0 $! || exit 1; sleep 0.05; done
echo second >>"$1/log"
echo failed >&4
exec 4>&-
wait $! && echo 'it did not fail'
cat "$1/log"`;

nativeTest(
	['root', 'fuse', 'gluster'],
	'a failed append does not truncate lines from other nodes',
	async t => {
		await using lab = await GlusterLab.create();
		await lab.prepare(1);
		await lab.start(1);
		const other = await lab.mount(1);
		const failing = await mountGeneration({
			...lab.mountOptions(1),
			volfile: failingVolfile(lab.bricks(1), EXPORTED, FILESYSTEM_ID),
		});
		const script = [
			'sh',
			'-c',
			SCRIPT,
			'sh',
			other.directory,
			failing.directory,
			join(lab.directory, 'fifo'),
		];
		// GlusterFS' error-gen occasionally performs a short write, regardless of error-no, and fails the rest.
		t.regex(await runOrThrow([], script), /^first\nsecond\nf?a?i?l?e?d?$/);
		for (const mount of [other, failing]) await mount.unmount({exitTimeoutMs: 200});
	},
);
