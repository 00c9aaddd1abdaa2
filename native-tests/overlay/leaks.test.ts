/** Inodes, names, handles and descriptors are released, whatever clients did and however they exited. */
import {type ExecutionContext} from 'ava';
import {eventually} from '../support/child.ts';
import {GlusterLab} from '../support/gluster/gluster-lab.ts';
import {
	type OverlayStatsReply,
	type OverlayUnderTest,
	withOverlay,
} from '../support/overlay/overlay-under-test.ts';
import {soakTest} from '../support/requirements.ts';
import {runOrThrow} from '../support/lab/run-command.ts';

const checkAllReleased = async (t: ExecutionContext, {ok, stats}: OverlayUnderTest): Promise<void> => {
	await eventually('all inodes, names and handles are released', async () => {
		await ok('rm -rf $M/*; echo 2 >/proc/sys/vm/drop_caches');
		const {nodes, names, handles} = await stats();
		return nodes === 0 && names === 0 && handles === 0;
	}).catch(async (error: unknown) => t.fail(`${String(error)} ${JSON.stringify(await stats())}`));
};

/** Descriptors for a worker's event loop. Extra workers started under load stay for a few seconds. */
const PER_WORKER = 4;

/**
 * Allows two extra descriptors, which threads cache for their next call. Closes that involve the servers happen after
 * the reply.
 */
const checkDescriptorsReleased = async (
	t: ExecutionContext,
	{stats}: OverlayUnderTest,
	before: Pick<OverlayStatsReply, 'descriptors' | 'workers'>,
): Promise<void> => {
	let counts = '';
	await eventually('descriptors are released', async () => {
		const {descriptors, workers} = await stats();
		counts = `${descriptors} with ${workers} workers, ${before.descriptors} with ${before.workers} before`;
		return descriptors <= before.descriptors + 2 + PER_WORKER * (workers - before.workers);
	}).catch((error: unknown) => t.fail(`${String(error)}: ${counts}`));
};

/** Registers a test over a local directory and over one brick. The counts are internal, so no hekafsd can be used. */
const soakOverEachBacking = (
	title: string,
	body: (t: ExecutionContext, overlay: OverlayUnderTest) => Promise<void>,
): void => {
	soakTest(['root', 'fuse'], `local: ${title}`, async t => withOverlay(t, async overlay => body(t, overlay)));
	soakTest(['root', 'fuse', 'gluster'], `GlusterFS: ${title}`, async t => {
		await using lab = await GlusterLab.create();
		await lab.prepare(1);
		await lab.start(1);
		await using mount = await lab.mount(1);
		await runOrThrow([], ['mkdir', `${mount.directory}/.hekafs`]);
		await withOverlay(t, async overlay => body(t, overlay), {backing: mount.directory});
	});
};

soakOverEachBacking('releases inodes that the kernel forgets', async (t, overlay) => {
	const {ok, stats} = overlay;
	const before = await stats();
	await ok(
		'for i in $(seq 20); do mkdir -p $M/a$i/b/c; for j in $(seq 10); do echo $j >$M/a$i/b/c/f$j; done; done',
	);
	await ok(
		'ls -lR $M >/dev/null; ln $M/a1/b/c/f1 $M/h; mv $M/a2 $M/a1/b/moved; exec 5<$M/h 6<$M/a1; flock 5',
	);
	t.true((await stats()).nodes > 200);
	await checkAllReleased(t, overlay);
	await checkDescriptorsReleased(t, overlay, before);
});

/**
 * Takes and is refused every kind of lock, on linked and unlinked files. The last process is killed while it holds
 * locks.
 */
const LOCKS = `import fcntl, os, struct, sys, time
path = sys.argv[1]
def ofd(fd, kind, start=0): fcntl.fcntl(fd, 37, struct.pack('hhqqi4x', kind, 0, start, 10, 0))
def refused(call, *args):
    try: call(*args)
    except BlockingIOError: return
    raise SystemExit('not refused')
for turn in range(20):
    one, two, three = (os.open(path, os.O_CREAT | os.O_RDWR) for _ in range(3))
    ofd(one, 1)
    refused(ofd, two, 1)
    refused(fcntl.lockf, three, fcntl.LOCK_EX | fcntl.LOCK_NB, 10)
    fcntl.lockf(three, fcntl.LOCK_EX, 10, 100)
    if turn % 2: os.unlink(path)
    if turn % 3: ofd(one, 2)
    for fd in (two, one, three): os.close(fd)
gone = os.open(path, os.O_CREAT | os.O_RDWR)
os.unlink(path)
ofd(gone, 1, 20)
fcntl.lockf(gone, fcntl.LOCK_EX, 10)
left = os.open(path, os.O_CREAT | os.O_RDWR)
ofd(left, 1)
if os.fork() == 0:
    fcntl.lockf(left, fcntl.LOCK_EX, 10)
time.sleep(0.3)
os.kill(0, 9)
`;

soakOverEachBacking(
	'releases locks that were granted, refused, waited for or held by a killed process',
	async (t, overlay) => {
		const {ok, stats} = overlay;
		const before = await stats();
		t.is(await ok(`setsid -w python3 -c "${LOCKS}" $M/f 2>&1 || true`), '');
		await eventually('no handle is left', async () => (await stats()).handles === 0).catch(
			async (error: unknown) => t.fail(`${String(error)} ${JSON.stringify(await stats())}`),
		);
		await checkAllReleased(t, overlay);
		await checkDescriptorsReleased(t, overlay, before);
	},
);
