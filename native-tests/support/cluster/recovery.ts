/** Helpers for the tests of `hfs_config recover`: a varied tree, its listing, and the commands that remedies name. */
import {type ExecutionContext} from 'ava';
import {type Admin} from './admin.ts';
import {ROOT, SENTINELS, waitForCompleteMirror} from './cluster.ts';
import {type Host} from '../lab/lab-host.ts';
import {waitFor} from '../wait-for.ts';

const MAKE_TREE = `set -e; cd ${ROOT}; mkdir -p tenants/acme/empty; cd tenants/acme
echo one > uid; echo secret > credential; chmod 600 credential; chown 1234:5678 credential
ln credential hard; ln -s /etc/passwd absolute; ln -s ../acme/uid relative; echo bytes > "$(printf 'not\\377utf8')"
dd if=/dev/urandom of=large bs=1MB count=5 status=none; touch -d '2001-02-03 04:05:06.789' large; chmod 2750 empty
python3 -c "import os; os.setxattr('uid', 'user.note', b'kept')"`;

/** Creates entries of every kind that a recovery preserves. One file needs several requests to transfer. */
export const makeVariedTree = async (host: Host): Promise<void> => {
	await host.shell(MAKE_TREE);
};

const LIST_TREE = `set -eo pipefail; cd ${ROOT}; find . -name .hekafs -prune -o -type d -printf '%p %m %U:%G\\n' -o -printf '%p %y %m %U:%G %n %T@ %l\\n' | sort | cat -v
find . -name .hekafs -prune -o -type f -exec md5sum {} + | sort | cat -v
python3 -c "import os; print(os.getxattr('tenants/acme/uid', 'user.note'))"`;

/** Lists the names, attributes and checksums of a tree that includes the one of `makeVariedTree`. */
export const listTree = async (host: Host): Promise<string> => host.run(['bash', '-c', LIST_TREE]);

/** Lists the tree once the mirrors of all these hosts have it. */
export const listMirroredTree = async (hosts: readonly Host[]): Promise<string> => {
	let listing = '';
	for (const host of hosts) {
		listing = await listTree(host);
		// A listing does not tell the mirror of a removed name.
		const listNames = async (root: string): Promise<string> =>
			host.shell('cd "$1"; find . -path ./.hekafs -prune -o -print | sort', [root]);
		await waitFor(async () => (await listNames('/var/lib/hekafs/copy/tree')) === (await listNames(ROOT)), {
			what: `the mirror of ${host.name} has the current names`,
		});
		await waitForCompleteMirror(host);
	}
	return listing;
};

/** Waits until `.hekafs/reason` has a line with this code, and returns that line. */
export const waitForReasonLine = async (host: Host, code: string): Promise<string> =>
	waitFor(
		async () =>
			(await host.readFile(`${SENTINELS}/reason`)).split('\n').find(line => line.startsWith(`${code}\t`)),
		{what: `${host.name} reports ${code}`},
	);

/** Returns the `hfs_config recover` command that a remedy quotes. @throws Error if there is none. */
export const findRecoverCommand = (remedy: string): string => {
	const [, command] = /`(hfs_config recover[^`]*)`/.exec(remedy) ?? [];
	if (command === undefined) throw new Error(`no recover command in: ${remedy}`);
	return command;
};

/**
 * Runs a command on a terminal, types `recover`, and asserts that it succeeds.
 * @returns The output.
 */
export const runConfirmed = async (t: ExecutionContext, admin: Admin, command: string): Promise<string> => {
	const {exitCode, stdout} = await admin.bash(`echo recover | script -qec '${command}' /dev/null`);
	t.is(exitCode, 0, `${admin.host.name}# ${command}\n${stdout}`);
	return stdout;
};

/** Lists the kinds of the directories in a host's archive, sorted. */
export const listArchived = async (host: Host): Promise<ReadonlyArray<'brick' | 'mirror'>> =>
	(await host.shell('ls /var/lib/hekafs/retired 2>/dev/null || true'))
		.split('\n')
		.filter(name => name !== '')
		.map(name => (name.endsWith('-mirror') ? 'mirror' : 'brick'))
		.sort();
