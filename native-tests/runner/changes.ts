/** Selects the tests that a change can affect, for `./run-tests changed`. */
import {execFileSync} from 'node:child_process';
import {readFileSync} from 'node:fs';
import {dirname, join} from 'node:path';
import {isNative, listFiles, listTestFiles, toName} from './test-files.ts';

const READS = 'cluster/coherence cluster/scopes cluster/differential cluster/request-budgets';
const CALLS = 'fuse/ overlay/ daemon/restart';
const CHANGES_OF_SET = 'membership/growth membership/concurrent-changes membership/old-epochs crash/crash';

/**
 * The native tests whose subject is in a folder, as beginnings of their names. The longest matching path applies, and a
 * path without one selects all tests.
 */
export const SUBJECTS: Readonly<Record<string, string>> = {
	'src/cli/': 'commands/guides commands/man-pages commands/support-bundle daemon/bad-input',
	'src/cli/doctor/':
		'commands/doctor commands/support-bundle membership/odd-members membership/replaced security/ports cluster/btrfs',
	'src/cli/files/':
		'commands/guides daemon/apply daemon/backup daemon/undo daemon/history repair/purge cluster/apply cluster/undo cluster/backup cluster/deployer crash/commit grants/secrets',
	'src/cli/inspect/':
		'commands/doctor commands/support-bundle cluster/locks cluster/single-server daemon/lifecycle grants/fleet',
	'src/cli/lock/': 'daemon/lock cluster/locks',
	'src/cli/members/':
		'security/ membership/cloned-server membership/new-addresses membership/emptied-glusterd',
	'src/cli/plugins/': 'daemon/hooks daemon/validators grants/fleet',
	'src/cli/maintain/': 'commands/guides repair/scrub repair/split-brain cluster/markers',
	'src/cli/servers/': `${CHANGES_OF_SET} commands/guides membership/back-to-back recovery/recover.`,
	'src/cluster/':
		'security/ cluster/single-server cluster/frozen-node cluster/status-page cluster/locks daemon/metrics membership/odd-members',
	'src/cluster/identity/': 'membership/cloned-server membership/new-addresses membership/emptied-glusterd',
	'src/daemon/': 'daemon/ cluster/restart commands/hekafs-up commands/mount-helper membership/upgrade',
	'src/delivery/': 'daemon/hooks cluster/hooks cluster/apply grants/',
	'src/deploy/': 'daemon/hooks daemon/validator daemon/apply cluster/apply cluster/hooks',
	'src/deploy/plan/':
		'commands/guides daemon/apply daemon/backup daemon/undo daemon/history cluster/apply cluster/undo cluster/backup grants/secrets',
	'src/discovery/': 'membership/further-name membership/ipv6 membership/odd-members cluster/without-glusterd',
	'src/delivery/feed/': 'grants/ checker/',
	'src/follower/': 'grants/ checker/',
	'src/fuse/': `${CALLS} daemon/takeover-failure cluster/hung-mount`,
	'src/gluster/':
		'gluster/ recovery/power-cut cluster/frozen-node cluster/lost- membership/mixed-versions membership/old-epochs',
	'src/grants/': 'grants/',
	'src/system/util/etckeeper.ts': 'grants/follower',
	'src/grants/deployer/': 'cluster/deployer grants/secrets',
	'src/heal/': `${CHANGES_OF_SET} cluster/markers cluster/cut-link cluster/lost-server cluster/fault-schedules cluster/no-quorum cluster/single-server checker/`,
	'src/heal/reconfigure/': `${CHANGES_OF_SET} membership/retire-unhealed membership/new-server membership/idle-nodes repair/rebuild`,
	'src/membership/': `${CHANGES_OF_SET} cluster/markers cluster/odd-clusters cluster/no-quorum`,
	'src/membership/keys/': 'security/',
	'src/migrate/': 'migrate/',
	'src/overlay/': `${CALLS} ${READS} daemon/journal gluster/denied-files gluster/failed-append`,
	'src/overlay/handover/': 'daemon/restart daemon/takeover-failure cluster/restart membership/upgrade',
	'src/overlay/inotify/': 'overlay/watchers cluster/watcher',
	'src/overlay/locks/': 'cluster/lock cluster/restart overlay/two-nodes overlay/generations overlay/leaks',
	'src/overlay/stages/': `${READS} daemon/journal daemon/undo cluster/apply cluster/nearly-full cluster/quota cluster/no-quorum overlay/watchers`,
	'src/overlay/validation/': 'daemon/validator daemon/moved daemon/restart cluster/hooks',
	'src/repair/': 'repair/',
	'src/repair/after-heal/':
		'repair/resurrected-files repair/reverted-write cluster/differential recovery/power-cut',
	'src/repair/brick-health/':
		'cluster/bad- cluster/nearly-full repair/full-disk repair/rollback repair/dead-client repair/mistaken',
	'src/repair/brick-process.ts': 'repair/scrub membership/new-server recovery/recover',
	'src/repair/brick-subprocess.ts': 'repair/scrub membership/new-server recovery/recover',
	'src/repair/purge/': 'repair/purge',
	'src/repair/quorum-loss/': 'recovery/recover recovery/off-in-turns',
	'src/repair/scrub/': 'repair/scrub repair/automatic-scrub repair/xattr-budget repair/reverted-write',
	'src/repair/seed/': 'membership/new-server membership/growth repair/rebuild',
	'src/repair/split-brain/': 'repair/split-brain repair/absent-server recovery/power-cut',
	'src/store/': `${READS} cluster/undo daemon/journal cluster/watchers repair/resurrected-files`,
	'src/store/backup/': 'daemon/backup cluster/backup recovery/recover.',
	'src/store/history/':
		'daemon/history daemon/undo cluster/undo repair/purge repair/reverted-write migrate/ grants/secrets',
	'src/store/lease/': `${READS} checker/`,
	'src/store/batch/': 'cluster/request-budgets',
	'src/store/mirror/': `${READS} cluster/no-quorum cluster/own-writes cluster/quota overlay/mirror fuse/hung-updater membership/new-node`,
	'src/store/transaction/': 'daemon/apply cluster/apply cluster/quota crash/commit',
	'src/store/watch/':
		'grants/ daemon/hooks cluster/hooks cluster/apply cluster/watchers cluster/request-budgets checker/',
	'src/store/hints/': 'grants/ cluster/watchers cluster/request-budgets checker/',
	'src/system/': `${CALLS} gluster/ daemon/lifecycle daemon/validator cluster/hung-mount`,
	'bench/': 'commands/bench',
	'docs/': '',
	'docs/guides/': 'commands/guides',
	'docs/guides/CI.md': 'cluster/deployer',
	'docs/guides/FOLLOWER.md': 'grants/follower',
	'docs/guides/LEADER.md': 'cluster/locks',
	'docs/guides/NODES.md':
		'commands/guides membership/cloned membership/emptied membership/new-addresses membership/replaced',
	'docs/guides/SECRETS.md': 'grants/password',
	'docs/guides/TEMPLATES.md': 'grants/fleet',
	'docs/guides/RECOVERY.md': 'commands/guides recovery/recover.',
	'docs/guides/TROUBLESHOOTING.md':
		'commands/guides cluster/odd-clusters repair/automatic-scrub repair/rebuild repair/split-brain',
	'docs/tutorial/': 'commands/demo cluster/locked-updates',
	'examples/': 'commands/guides commands/ansible cluster/hooks daemon/validator-user',
	'packaging/': 'commands/ daemon/service membership/upgrade',
	'scripts/': 'commands/',
	'hekafs-up': 'commands/hekafs-up commands/demo',
	'README.md': 'commands/guides',
	'native-tests/demo/': 'commands/demo',
	'native-tests/migrate/': 'migrate/',
	'native-tests/runner/': 'runner/',
	'native-tests/support/clients/': 'overlay/ cluster/coherence cluster/watchers gluster/denied-files',
	...Object.fromEntries(
		['native-tests/', 'test/', 'findings/', '.github/', 'CHANGELOG.md'].map(path => [path, '']),
	),
};

/**
 * Lists the files that differ between a commit and the working tree, including untracked ones.
 * @throws Error with git's message if there is no such commit.
 */
export const listChangedFiles = (commit: string): string[] =>
	[
		['diff', '--name-only', '--no-renames', '-z', commit, '--'],
		['ls-files', '--others', '--exclude-standard', '-z'],
	]
		// Under sudo the clone belongs to another user (git-config(1), safe.directory).
		.flatMap(args => execFileSync('git', ['-c', 'safe.directory=*', ...args], {encoding: 'utf8'}).split('\0'))
		.filter(path => path !== '');

/** Lists the sources that a file imports or starts, by the relative paths and the paths in the clone that it names. */
const listUsedFiles = (file: string): string[] =>
	[...readFileSync(file, 'utf8').matchAll(/'(\.\.?\/[^']+)'|\/(native-tests\/[\w/.-]+)/g)].map(
		([, near, far]) => (far ?? join(dirname(file), near!)).replace(/\.js$/, '.ts'),
	);

/** Returns the changed files outside src/, and all files of the tests that use one, directly or not. */
const findUsers = (changed: readonly string[]): ReadonlySet<string> => {
	const sources = ['native-tests', 'test/support']
		.flatMap(listFiles)
		.map(file => [file, listUsedFiles(file)] as const);
	// Through the shared helpers, nearly every test imports much of src/.
	const users = new Set(changed.filter(path => !path.startsWith('src/')));
	// Iteration over a Set reaches the elements that it adds.
	for (const path of users) for (const [file, used] of sources) if (used.includes(path)) users.add(file);
	return users;
};

/**
 * Returns all unit test files, and the native ones that these changes can affect. Any change of src/ selects the smoke test.
 * @param changed Paths in the clone, which need not exist any longer.
 */
export const listAffectedTests = (changed: readonly string[]): string[] => {
	const paths = Object.keys(SUBJECTS).sort((a, b) => b.length - a.length);
	const beginnings = changed.flatMap(file => {
		const path = paths.find(each => file.startsWith(each));
		if (path === undefined) return '';
		return [...(SUBJECTS[path]!.match(/\S+/g) ?? []), ...(file.startsWith('src/') ? ['cluster/smoke'] : [])];
	});
	const users = findUsers(changed);
	return listTestFiles().filter(
		file =>
			!isNative(file) || users.has(file) || beginnings.some(each => `${toName(file)}.`.startsWith(each)),
	);
};
