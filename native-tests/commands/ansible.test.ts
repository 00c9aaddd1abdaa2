/** Runs the playbook in examples/ansible against three hosts booted with systemd. */
import {buildPackage, scriptPath} from '../support/debian-package.ts';
import {soakTest} from '../support/requirements.ts';
import {runCommand} from '../support/lab/run-command.ts';

const PLAY_LIMIT_MS = 2_400_000;

soakTest(
	['root', 'fuse', 'gluster', 'namespaces', 'overlayfs', 'network', 'debhelper', 'systemd', 'ansible'],
	'the playbook creates a cluster, is idempotent, deploys a directory, runs a hook, rejoins a removed server, rotates keys and upgrades',
	async t => {
		const played = await runCommand([], [scriptPath('smoke-ansible.sh'), await buildPackage()], {
			timeoutMs: PLAY_LIMIT_MS,
		});
		t.is(played.exitCode, 0, played.stdout + played.stderr);
		t.log(played.stdout);
	},
);
