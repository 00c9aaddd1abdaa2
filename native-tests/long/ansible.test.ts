/** The playbook in examples/ansible, by Ansible, on three hosts that systemd has booted. */
import path from 'node:path';
import {repositoryPath} from '../support/programs.ts';
import {nativeTest} from '../support/requirements.ts';
import {runCommand} from '../support/run-command.ts';

const BUILD_LIMIT_MS = 900_000;
const PLAY_LIMIT_MS = 2_400_000;

const script = (name: string): string => path.join(repositoryPath, 'scripts', name);

nativeTest(
	['root', 'fuse', 'gluster', 'namespaces', 'overlayfs', 'network', 'debhelper', 'systemd', 'ansible'],
	'three new hosts become a cluster; again changes nothing; a server is removed and joins again; keys are rotated; all are upgraded',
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
