/** Tests switching to a new generation of the backing mount, and the overlay's resource use at scale. */
import test from 'ava';
import {type OverlayUnderTest, withOverlay} from '../support/overlay/overlay-under-test.ts';
import {soakTest} from '../support/requirements.ts';
import {DEFAULT_TIMEOUT_MS, waitFor} from '../support/wait-for.ts';

/**
 * Provides two mounts of one directory. Like two generations of a GlusterFS mount, they have the same inode numbers.
 */
const withTwoMounts = async (
	{ok, send, back}: OverlayUnderTest,
	body: () => Promise<void>,
): Promise<void> => {
	await ok('mkdir $B/../g1 $B/../g2; mount --bind $B $B/../g1; mount --bind $B $B/../g2');
	try {
		await send({do: 'refuse'});
		await send({do: 'switchTo', generation: 1, path: `${back}/../g1`});
		await send({do: 'open'});
		await body();
	} finally {
		await ok('umount -l $B/../g1; umount -l $B/../g2');
	}
};

test.serial('open handles, locks and working directories carry over to a new generation', async t => {
	await withOverlay(
		t,
		async overlay => {
			const {ok, send, back} = overlay;
			await withTwoMounts(overlay, async () => {
				await ok(
					'mkdir $M/d; for i in $(seq 300); do : >$M/d/f$i; done; echo old >$M/f; echo doomed >$M/gone; : >$M/l',
				);
				const running = ok(`cd $M/d; exec 5<>$M/f 6<$M/gone 7>$M/l 8>>$M/log; flock 7; echo first >&5
				touch $B/../ready; until test -e $B/../go; do sleep 0.05; done
				echo second >&5; test "$(cat $M/f | tr '\\n' ' ')" = 'first second '
				test $(ls | wc -l) = 300; echo x >new
				echo third >&8; test "$(cat $B/log.1)" = third
				fails flock -n $B/l true; flock -u 7; flock -n $B/l true
				cat <&6 2>&1 || true`);
				await ok('until test -e $B/../ready; do sleep 0.05; done');
				await send({do: 'switch'});
				await send({do: 'switchTo', generation: 2, path: `${back}/../g2`});
				await ok('rm $B/gone; mv $B/log $B/log.1');
				await send({do: 'open'});
				await ok('touch $B/../go');
				t.regex(await running, /Stale file handle/);
				t.is(await ok('cat $B/d/new'), 'x');
			});
		},
		{detached: true},
	);
});

test.serial(
	'a working directory follows a rename that bypasses the overlay into a new generation',
	async t => {
		await withOverlay(
			t,
			async overlay => {
				const {ok, send, back} = overlay;
				await withTwoMounts(overlay, async () => {
					const directories = ['renamed', 'moved', 'above/d', 'doomed/saved', 'doomed/removed'];
					await ok(
						`cd $B; mkdir -p far/away; for d in ${directories.join(' ')}; do mkdir -p $d; echo $d >$d/f; done`,
					);
					const running = directories.map(async (directory, i) =>
						ok(`cd $M/${directory}; touch $B/../ready${i}; until test -e $B/../go; do sleep 0.05; done
					{ cat f && ls && mkdir new || mkdir new || stat -c %a .; } 2>&1`),
					);
					await ok(`until test $(ls $B/.. | grep -c ready) = ${directories.length}; do sleep 0.05; done`);
					await send({do: 'switch'});
					await send({do: 'switchTo', generation: 2, path: `${back}/../g2`});
					await ok(
						'cd $B; mv renamed other; mkdir renamed; mv moved above doomed/saved far/away; rm -r doomed',
					);
					await send({do: 'open'});
					await ok('touch $B/../go');
					const outputs = await Promise.all(running);
					t.regex(
						outputs.pop()!,
						/^cat: f: No such file or directory\nmkdir: .*: No such file or directory\n0$/,
					);
					t.deepEqual(
						outputs,
						directories.slice(0, -1).map(directory => `${directory}\nf`),
					);
					await ok('cd $B; rmdir other/new far/away/moved/new far/away/above/d/new far/away/saved/new');
				});
			},
			{detached: true},
		);
	},
);

test.serial('locks of idle handles carry over immediately', async t => {
	await withOverlay(
		t,
		async ({ok, send, back}) => {
			// Two copies of one filesystem have the same inode numbers but separate locks.
			await ok(`cd $B/..; truncate -s 8M a.img; mkfs.ext4 -q a.img; mkdir g1 g2; mount -o loop a.img g1
			: >g1/l; umount g1; cp a.img b.img; mount -o loop a.img g1; mount -o loop b.img g2`);
			try {
				await send({do: 'refuse'});
				await send({do: 'switchTo', generation: 1, path: `${back}/../g1`});
				await send({do: 'open'});
				const holder = ok(`exec 5>$M/l; flock 5; python3 - $M $B <<'PY'
import fcntl,os,sys,time
m,b=sys.argv[1:]
f=open(m+'/l','r+')
fcntl.lockf(f,fcntl.LOCK_EX|fcntl.LOCK_NB,10,0)
fcntl.lockf(f,fcntl.LOCK_UN,2,4)
open(b+'/held','w').close()
end=time.monotonic()+15
while not os.path.exists(b+'/go') and time.monotonic()<end: time.sleep(0.05)
PY`);
				await ok('until test -e $B/held; do sleep 0.05; done');
				const probe = (g: string): Promise<string> =>
					ok(`flock -n $B/../${g}/l true && echo flock free; python3 - $B/../${g}/l <<'PY'
import fcntl,sys
f=open(sys.argv[1],'r+')
def free(start):
    try: fcntl.lockf(f,fcntl.LOCK_EX|fcntl.LOCK_NB,1,start); return True
    except OSError: return False
print([i for i in range(12) if free(i)])
PY`);
				t.is(await probe('g1'), '[4, 5, 10, 11]');
				t.is(await probe('g2'), `flock free\n[${Array.from({length: 12}, (_, i) => i).join(', ')}]`);
				await send({do: 'switchTo', generation: 2, path: `${back}/../g2`});
				t.is(await probe('g2'), '[4, 5, 10, 11]');
				await ok('touch $B/go');
				await holder;
				// The kernel sends RELEASE after close(2) has returned, and the probe bypasses the overlay.
				await ok('flock $B/../g2/l true');
				t.regex(await probe('g2'), /^flock free\n\[0, 1, 2/);
			} finally {
				await ok('cd $B/..; umount -l g1; umount -l g2');
			}
		},
		{detached: true},
	);
});

test.serial('a write that waits during the switch lands in the new generation', async t => {
	await withOverlay(
		t,
		async overlay => {
			const {ok, sh, send, back} = overlay;
			await withTwoMounts(overlay, async () => {
				await send({do: 'switch'});
				const writing = sh('echo x >$M/f');
				await send({do: 'switchTo', generation: 2, path: `${back}/../g2`});
				await send({do: 'open'});
				t.is((await writing).code, 0);
				t.is(await ok('cat $B/f'), 'x');
			});
		},
		{writeWaitMs: 10_000, detached: true},
	);
});

test.serial('a missing root is refused and the previous generation stays in use', async t => {
	await withOverlay(t, async ({send, ok}) => {
		await ok('echo x >$M/f');
		await t.throwsAsync(send({do: 'switchTo', generation: 7, path: '/nonexistent/root'}), {
			message: /ENOENT/,
		});
		t.is(await ok('cat $M/f; echo y >>$M/f'), 'x');
		await t.throwsAsync(send({do: 'switchTo', generation: 1}), {message: /used before/});
	});
});

soakTest(['root', 'fuse'], 'descriptors are bounded however many directories there are', async t => {
	await withOverlay(t, async ({ok, stats}) => {
		await ok(
			'cd $B; seq -f d%g 3000 | xargs mkdir; seq -f d%g/f 3000 | xargs touch; find $M -type f | wc -l | grep -qx 3000',
		);
		t.true((await stats()).descriptors < 1500);
	});
});

soakTest(['root', 'fuse'], 'eight processes work concurrently in one directory', async t => {
	await withOverlay(t, async ({ok, stats}) => {
		await ok(
			`for p in 1 2 3 4 5 6 7 8; do (
				for i in $(seq 60); do echo $p.$i >$M/$p; mv $M/$p $M/x$p; cat $M/x$p >$M/y; test "$(cat $M/x$p)" = $p.$i || exit 1
				ln -f $M/x$p $M/z; rm -f $M/x$p; done; touch $M/done$p ) & done; wait; test $(ls $M/done* | wc -l) = 8; rm $M/*`,
		);
		t.is((await stats()).inFlightMutations, 0);
	});
});

test.serial('a create that completes on a slow mount after a generation switch succeeds', async t => {
	const longTimeouts = {writeWaitMs: DEFAULT_TIMEOUT_MS, deadlines: {writesMs: DEFAULT_TIMEOUT_MS}};
	const createLate = async (slow: OverlayUnderTest, {send, sh, stats}: OverlayUnderTest): Promise<void> => {
		await send({do: 'switchTo', generation: 1, path: slow.mnt});
		await send({do: 'open'});
		// On the slow mount, lookups pass and CREATE waits.
		await slow.send({do: 'switch'});
		const writing = sh('echo x >$M/f');
		await waitFor(async () => (await stats()).inFlightMutations === 1, {what: 'CREATE waits'});
		// The same files on another device, as with every new private mount.
		await send({do: 'switchTo', generation: 2, path: slow.back});
		await send({do: 'open'});
		await slow.send({do: 'open'});
		t.like(await writing, {code: 0, stderr: ''});
		t.is(await slow.ok('cat $B/f'), 'x');
	};
	await withOverlay(
		t,
		async slow =>
			withOverlay(t, async overlay => createLate(slow, overlay), {...longTimeouts, detached: true}),
		longTimeouts,
	);
});
