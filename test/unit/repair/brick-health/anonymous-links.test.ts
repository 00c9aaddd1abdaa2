/** Removes names from a scratch directory as a heal does. */
import * as fs from 'node:fs';
import {tmpdir} from 'node:os';
import {join} from 'node:path';
import test, {type ExecutionContext} from 'ava';
import {Activity} from '../../../../src/repair/activity.ts';
import {AnonymousLinkRenamer} from '../../../../src/repair/brick-health/anonymous-links.ts';
import {systemClock} from '../../../../src/system/util/coalescing-clock.ts';
import {TaskRunner} from '../../../../src/system/util/tasks.ts';
import {until} from '../../../support/scratch-mirror.ts';

const startRenamer = (t: ExecutionContext) => {
	const brick = fs.mkdtempSync(join(tmpdir(), 'hekafs-links-'));
	const directory = join(brick, 'anonymous');
	const logged: string[] = [];
	const tasks = new TaskRunner(systemClock, text => logged.push(text));
	const reported: string[] = [];
	const renamer = new AnonymousLinkRenamer(
		() => directory,
		async gfid => Promise.resolve(void reported.push(gfid)),
	);
	renamer.start(tasks, new Activity({isIdle: false, ports: systemClock}));
	t.teardown(async () => {
		renamer.close();
		await tasks.stop();
		fs.rmSync(brick, {recursive: true});
	});
	return {brick, directory, logged, reported};
};

test('lets a heal remove every name of a file, and retains one link and all directories', async t => {
	const {brick, directory, logged, reported} = startRenamer(t);
	fs.mkdirSync(join(directory, 'dir-gfid'), {recursive: true});
	fs.writeFileSync(join(brick, 'a'), 'content');
	for (const name of ['b', 'c']) fs.linkSync(join(brick, 'a'), join(brick, name));
	for (const [index, name] of ['a', 'b', 'c'].entries()) {
		fs.renameSync(join(brick, name), join(directory, 'gfid'));
		// A link that arrived before this report could share it.
		await until('the link is reported', () => reported.length > index);
		t.false(fs.existsSync(join(directory, 'gfid')));
	}
	t.deepEqual(fs.readdirSync(brick), ['anonymous']);
	t.deepEqual(fs.readdirSync(directory).sort(), ['GFID', 'dir-gfid']);
	t.is(fs.readFileSync(join(directory, 'GFID'), 'utf8'), 'content');
	t.deepEqual(reported, ['gfid', 'gfid', 'gfid']);
	t.deepEqual(logged, []);
});

test('logs an error, and continues in a brick directory that was replaced', async t => {
	const {brick, directory, logged} = startRenamer(t);
	fs.writeFileSync(directory, '');
	await until('the error is logged', () => logged.length > 0);
	fs.rmSync(brick, {recursive: true});
	fs.mkdirSync(directory, {recursive: true});
	fs.symlinkSync('/', join(directory, 'gfid'));
	await until('the link is renamed', () => fs.existsSync(join(directory, 'GFID')));
	t.regex(logged.join('\n'), /^cannot rename the anonymous links: .*ENOTDIR.*$/);
});
