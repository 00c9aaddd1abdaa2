/** Runs the playbook in examples/ansible against three hosts booted with systemd. */
import path from 'node:path';
import {repositoryPath} from '../support/programs.ts';
import {soakTest} from '../support/requirements.ts';
import {runCommand} from '../support/lab/run-command.ts';

const BUILD_LIMIT_MS = 900_000;
const PLAY_LIMIT_MS = 2_400_000;

const script = (name: string): string => path.join(repositoryPath, 'scripts', name);

soakTest(
	['root', 'fuse', 'gluster', 'namespaces', 'overlayfs', 'network', 'debhelper', 'systemd', 'ansible'],
	'the playbook creates a cluster, is idempotent, deploys a directory, rejoins a removed server, rotates keys and upgrades',
	async t => {
		const built = await runCommand([], [script('package.sh')], {
			timeoutMs: BUILD_LIMIT_MS,
			env: {HEKAFS_DEB_COMPRESSION: '-Zgzip -z1'},
		});
		t.is(built.exitCode, 0, built.stderr);
		const played = await runCommand(
			[],
			[script('smoke-ansible.sh'), built.stdout.trim().split('\n').at(-1)!],
			{timeoutMs: PLAY_LIMIT_MS},
		);
		t.is(played.exitCode, 0, played.stdout + played.stderr);
		t.log(played.stdout);
	},
);
