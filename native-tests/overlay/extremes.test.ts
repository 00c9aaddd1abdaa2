/**
 * Edge cases: huge directories that change, nested mounts, deliberately unsupported features, and the cost of a write.
 */
import {testOverEachBacking} from '../support/overlay/backings.ts';
import {withOverlay} from '../support/overlay/overlay-under-test.ts';
import {nativeTest} from '../support/requirements.ts';
import {bySize, HAS_SOAK_TESTS} from '../support/size.ts';

/** HEKAFS_ENTRIES overrides this. GlusterFS takes several minutes to create 100,000 files. */
const ENTRIES = bySize({small: {local: 10_000, GlusterFS: 80}, full: {local: 100_000, GlusterFS: 1000}});

/**
 * Lists a directory while another process adds and removes names. Stable names must appear once, and no name that
 * never existed.
 */
const LIST_WHILE_CHANGING = `import os, sys, subprocess
mnt, back, count = sys.argv[1], sys.argv[2], int(sys.argv[3])
changer = subprocess.Popen([sys.executable, "-c", """
import os, sys
n = 0
while os.path.exists(sys.argv[1] + '/go'):
    open(f'{sys.argv[1]}/new{n}', 'w').close()
    if n >= 50: os.unlink(f'{sys.argv[1]}/new{n - 50}')
    n += 1
print(n)
""", back], stdout=subprocess.PIPE, text=True)
stay = {f'n{i:0200}' for i in range(count)}
turn = 0
# Continues until a listing has shown enough changes, however slow the machine is.
newest = 0
while turn < 3 or newest <= 20:
    turn += 1
    names = [entry.name for entry in os.scandir(mnt)]
    newest = max([newest] + [int(name[3:]) for name in names if name.startswith('new')])
    assert len(names) == len(set(names)), 'a name came twice'
    assert stay <= set(names), (turn, len(stay - set(names)))
    assert all(name.startswith('new') for name in set(names) - stay - {'go'})
os.unlink(back + '/go')
print(int(changer.communicate()[0]) > 20)
`;

if (HAS_SOAK_TESTS)
	testOverEachBacking('a large directory is listed while it changes', async (t, {ok}, kind) => {
		const entries = Number(process.env['HEKAFS_ENTRIES'] ?? ENTRIES[kind]);
		// On a cluster, a change that bypasses the overlay would appear only after a scan.
		const changed = kind === 'local' ? '$B/d' : '$M/d';
		await ok(`mkdir $M/d; cd ${changed}; touch go; seq -f n%0200.0f 0 ${entries - 1} | xargs touch`, 240_000);
		t.is(
			await ok(
				`python3 - $M/d ${changed} ${entries} <<'PY'
${LIST_WHILE_CHANGING}PY`,
				120_000,
			),
			'True',
		);
	});

nativeTest(
	['root', 'fuse'],
	'refuses a filesystem mounted inside the backing, whose inode numbers could collide',
	async t => {
		await withOverlay(t, async ({ok, sh}) => {
			await ok('mkdir $B/other $B/mine; mount -t tmpfs none $B/other; echo x >$B/other/f');
			try {
				for (const name of ['other', 'other/f', 'other/new'])
					t.regex((await sh(`stat $M/${name}`)).stderr, /Invalid cross-device link/);
				t.regex((await sh('echo x >$M/other/new')).stderr, /Invalid cross-device link/);
				t.is(
					await ok('ls $M; touch $M/mine/f; ls -d $M/mine/*'),
					`mine\nother\n$M/mine/f`.replace('$M', await ok('echo $M')),
				);
			} finally {
				await ok('umount $B/other');
			}
			await ok('test ! -e $B/other/new;  touch $M/other/f; test -e $B/other/f');
		});
	},
);

testOverEachBacking(
	'refuses ACLs and file capabilities instead of silently dropping them',
	async (t, {ok}) => {
		const results = await ok(`: >$M/f; mkdir $M/d; python3 - $M <<'PY'
import errno, os, struct, sys
def attempt(call, *args):
    try: return call(*args)
    except OSError as error: return errno.errorcode[error.errno]
path = sys.argv[1] + '/f'
acl = struct.pack('<I' + 'HHI' * 5, 2, 1, 6, 2**32 - 1, 2, 6, 1000, 4, 4, 2**32 - 1, 16, 6, 2**32 - 1, 32, 4, 2**32 - 1)
print(attempt(os.setxattr, path, 'system.posix_acl_access', acl), attempt(os.setxattr, sys.argv[1] + '/d', 'system.posix_acl_default', acl))
print(attempt(os.getxattr, path, 'system.posix_acl_access'), os.listxattr(path))
print(attempt(os.setxattr, path, 'security.capability', struct.pack('<5I', 0x2000001, 1 << 10, 0, 0, 0)), attempt(os.getxattr, path, 'security.capability'))
print(attempt(os.setxattr, path, 'trusted.a', b'1'))
PY`);
		t.is(results, ['ENOTSUP ENOTSUP', 'ENOTSUP []', 'ENOTSUP ENODATA', 'ENOTSUP'].join('\n'));
	},
);

nativeTest(
	['root', 'fuse'],
	'a write is one request, without a prior check for set-ID bits or capabilities',
	async t => {
		await withOverlay(t, async ({ok, stats}) => {
			await ok('touch $M/f; chmod 666 $M/f');
			const before = await stats();
			await ok(`python3 - $M/f <<'PY'
import os, sys
os.setgroups([]), os.setgid(1000), os.setuid(1000)
fd = os.open(sys.argv[1], os.O_WRONLY)
for i in range(200): os.pwrite(fd, b'x', i)
PY`);
			const requests = (await stats()).requests - before.requests;
			t.log(`200 writes took ${requests} requests`);
			t.true(requests >= 200 && requests < 220, String(requests));
		});
	},
);
