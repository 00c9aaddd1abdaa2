/** Replaying remote changes on the mount raises inotify events and changes nothing. */
import {spawn} from 'node:child_process';
import {type ReplayEvent} from '../../src/overlay/inotify/events.ts';
import {assumeBytePath, type BytePath} from '../../src/system/util/byte-path.ts';
import {withOverlay} from '../support/overlay/overlay-under-test.ts';
import {nativeTest} from '../support/requirements.ts';
import {waitFor} from '../support/wait-for.ts';
import {EVENT_FORMAT, InotifyEvents} from '../support/clients/inotify-events.ts';

/** Lists everything in the backing filesystem that a real change would alter. */
const STATE = 'cd $B; find . -printf "%p %y %m %i %s %T@ %C@\\n" | sort; find . -type f -exec md5sum {} +';

nativeTest(
	['root', 'fuse', 'inotify'],
	'replayed changes raise inotify events and leave the backing unchanged',
	async t => {
		await withOverlay(t, async ({mnt, ok, send}) => {
			await ok(
				'cd $B; mkdir d d/sub; echo a >d/a; echo b >d/b; echo old >d/old; cat $M/d/[abo]*; ls -R $M >/dev/null',
			);
			const watcher = spawn('inotifywait', [
				'-m',
				'-q',
				'-r',
				'--format',
				EVENT_FORMAT,
				`${mnt}/d`,
				`${mnt}/d/b`,
			]);
			let output = '';
			watcher.stdout.on('data', (chunk: Buffer) => (output += chunk.toString()));
			const inotify = new InotifyEvents(() => output, mnt);
			try {
				await waitFor(async () => (await ok('touch $M/d/a')) === '' && inotify.take().length > 0, {
					what: 'the watcher receives events',
				});
				// Remaining events from the loop above arrive before this one.
				await ok('touch $M/d/old');
				await inotify.waitForEvents(['CLOSE_WRITE d/old']);

				/**
				 * Runs `script` in the backing filesystem as another node would, replays it, and asserts the resulting events.
				 */
				const checkReplay = async (
					script: string,
					acts: readonly ReplayEvent[],
					events: readonly string[],
				): Promise<void> => {
					const inos = await ok(`cd $B/d; stat -c '%n %i' old || true; ${script}`);
					const ino = BigInt(/^old (\d+)/.exec(inos)?.[1] ?? 0)
						.toString(16)
						.padStart(16, '0');
					const before = await ok(STATE);
					const withInodes = acts.map(act => (act.kind === 'vanish' ? {...act, ino} : act));
					t.is(await send({do: 'repeat', acts: withInodes}), null, script);
					t.deepEqual(await inotify.waitForEvents(events), events, script);
					t.is(await ok(STATE), before, script);
					t.is(
						await ok('cd $M/d; find . -type f -exec md5sum {} + | sort'),
						await ok('cd $B/d; find . -type f -exec md5sum {} + | sort'),
					);
					inotify.take();
				};
				const path = assumeBytePath('d/a');
				await checkReplay('echo more >>a', [{kind: 'written', path}], ['MODIFY d/a', 'CLOSE_WRITE d/a']);
				await checkReplay(
					': >a',
					[
						{kind: 'modified', path},
						{kind: 'closed', path},
					],
					['MODIFY d/a', 'CLOSE_WRITE d/a'],
				);
				await checkReplay('chmod 600 a', [{kind: 'attributes', path}], ['ATTRIB d/a']);
				await checkReplay(
					'echo n >new',
					[{kind: 'appear', path: assumeBytePath('d/new'), isDirectory: false}],
					['CREATE d/new'],
				);
				await checkReplay(
					'mkdir dir',
					[{kind: 'appear', path: assumeBytePath('d/dir'), isDirectory: true}],
					['CREATE,ISDIR d/dir'],
				);
				await send({do: 'refuse'});
				await checkReplay(
					'rm old',
					[{kind: 'vanish', path: assumeBytePath('d/old'), isDirectory: false, ino: null}],
					['DELETE d/old'],
				);
				await send({do: 'open'});
				const replace: readonly ReplayEvent[] = [
					{kind: 'appear', path: assumeBytePath('d/tmp'), isDirectory: false},
					{kind: 'written', path: assumeBytePath('d/tmp')},
					{kind: 'move', path: assumeBytePath('d/tmp'), to: assumeBytePath('d/b'), isDirectory: false},
				];
				await checkReplay('echo newer >tmp; mv tmp b', replace, [
					'CREATE d/tmp',
					'MODIFY d/tmp',
					'CLOSE_WRITE d/tmp',
					'MOVED_FROM d/tmp',
					'MOVED_TO d/b',
					// For watchers of the replaced file.
					'ATTRIB d/b',
					'DELETE_SELF d/b',
				]);
				await checkReplay(
					'mv sub moved; rmdir moved',
					[
						{kind: 'move', path: assumeBytePath('d/sub'), to: assumeBytePath('d/moved'), isDirectory: true},
						{kind: 'vanish', path: assumeBytePath('d/moved'), isDirectory: true, ino: null},
					],
					['MOVED_FROM,ISDIR d/sub', 'MOVED_TO,ISDIR d/moved', 'DELETE,ISDIR d/moved'],
				);
				await checkReplay(
					'mkdir e; mv new e; rm -r e',
					[{kind: 'move', path: assumeBytePath('d/new'), to: assumeBytePath('d/e/new'), isDirectory: false}],
					['DELETE d/new'],
				);
				t.is(await send({do: 'repeat', acts: [{kind: 'written', path: 'nowhere/at/all'}]}), null);
				t.regex(await ok('ls /proc/$(pgrep -n hekafsd-inotify)/fd -l'), /socket/);
				t.notRegex(await ok('ls /proc/$(pgrep -n hekafsd-inotify)/fd -l'), new RegExp(mnt));
			} finally {
				watcher.kill();
			}
		});
	},
);

/** Returns one replay event of each kind for a path. */
const buildReplayEvents = (path: BytePath): readonly ReplayEvent[] => [
	...(['written', 'modified', 'attributes'] as const).map(kind => ({kind, path})),
	...[true, false].flatMap((isDirectory): readonly ReplayEvent[] => [
		{kind: 'move', path, to: assumeBytePath(`${path}.2`), isDirectory},
		{kind: 'vanish', path, isDirectory, ino: null},
		{kind: 'appear', path, isDirectory},
	]),
];

nativeTest(
	['root', 'fuse'],
	'replay does not follow mounts or symbolic links into other filesystems',
	async t => {
		await withOverlay(t, async ({ok, send}) => {
			const state = async (): Promise<string> =>
				ok(
					`cd $B/../other; find . -printf '%p %y %T@ %C@\\n' | sort; grep -o " $M/.* - " /proc/self/mountinfo`,
				);
			await ok(`cd $B; mkdir -p d/sub/deep ../other/dir; touch d/a ../other/a ../other/x; ln -s $B/../other d/link
				ls -R $M; mount --bind ../other $M/d/sub; mount --bind ../other/a $M/d/a`);
			try {
				const before = await state();
				const paths = [
					'd/sub',
					'd/a',
					...['sub', 'link'].flatMap(on => ['a', 'x', 'dir', 'new'].map(name => `d/${on}/${name}`)),
				];
				for (const path of paths) {
					t.is(await send({do: 'repeat', acts: buildReplayEvents(assumeBytePath(path))}), null);
					t.is(await state(), before, path);
				}
			} finally {
				await ok('umount $M/d/a; umount $M/d/sub');
			}
		});
	},
);

nativeTest(
	['root', 'fuse'],
	'replaying a mkdir does not disturb a process whose working directory it is',
	async t => {
		await withOverlay(t, async ({ok, send}) => {
			const pid = await ok('mkdir $B/new; cd $M/new; sleep 60 >/dev/null 2>&1 & echo $!');
			try {
				await ok(`until [ "$(readlink /proc/${pid}/cwd)" = $M/new ]; do sleep 0.1; done`);
				t.is(await send({do: 'repeat', acts: [{kind: 'appear', path: 'new', isDirectory: true}]}), null);
				t.regex(await ok(`readlink /proc/${pid}/cwd`), /\/new$/);
			} finally {
				await ok(`kill ${pid}`);
			}
		});
	},
);
