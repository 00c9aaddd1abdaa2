/** Runs docs/TOUR.md verbatim on three fresh nodes, then the README's example session on the same nodes. */
import {startAdminLab} from '../support/admin.ts';
import {readDocumentedCommands} from '../support/documented.ts';
import {checkCommands, compareAll} from '../support/run-documented.ts';
import {LAB, nativeTest} from '../support/requirements.ts';

const UNTIL_NO_QUORUM =
	'timeout 60 sh -c "until grep -q no-quorum /etc/hekafs/.hekafs/reason; do sleep 0.2; done"';

nativeTest([...LAB, 'gluster', 'zstd'], 'every command in the tour prints the documented output', async t => {
	await using admins = await startAdminLab(3);
	await compareAll(t, admins, 'docs/TOUR.md');

	const shown = readDocumentedCommands('README.md').filter(({heading}) => heading === 'In use');
	t.is(shown.length, 4, 'a write, a read, a refused write, the reason');
	// A non-interactive shell would add the line number to its error messages.
	const getInteractiveAdmin = (name: string | null) => {
		const admin = admins.on(name ?? 'h1');
		return {...admin, bash: (line: string) => admin.bash(`bash -ic '${line}'`)};
	};
	await checkCommands(t, shown.slice(0, 2), getInteractiveAdmin);
	for (const name of ['h2', 'h3'])
		t.is((await admins.on(name).bash('kill $(cat /run/hekafs/hekafsd.pid)')).exitCode, 0);
	t.is((await admins.on('h1').bash(UNTIL_NO_QUORUM)).exitCode, 0);
	await checkCommands(t, shown.slice(2), getInteractiveAdmin);
});
