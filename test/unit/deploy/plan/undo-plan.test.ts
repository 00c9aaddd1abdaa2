/** The copy from which a rollback is planned. */
import * as fs from 'node:fs';
import test from 'ava';
import {type Proposal} from '../../../../src/deploy/plan/proposal.ts';
import {prepareRollback} from '../../../../src/deploy/plan/undo-plan.ts';
import {scanTree} from '../../../../src/store/tree/scan.ts';
import {UnpackDirectory} from '../../../../src/store/backup/unpack-directory.ts';
import {makeScratch, toPaths} from '../../../support/follower-trees.ts';

test('a file that cannot be read does not prevent a restore, whose rollback skips it', async t => {
	const [root, source, {signal}] = [makeScratch(t), makeScratch(t), new AbortController()];
	const paths = toPaths('lost', 'replaced', 'skipped');
	for (const path of paths) fs.writeFileSync(`${root}/${path}`, 'old');
	for (const path of paths) fs.writeFileSync(`${source}/${path}`, 'new');
	const proposal: Proposal = {
		top: '',
		source,
		changes: paths.map(path => ({what: 'replace', path, kind: 'file', linkOf: undefined})),
		current: await scanTree(root, {signal}),
		proposed: await scanTree(source, {signal}),
		times: 'files',
		conflicts: 'skip',
	};
	fs.rmSync(`${root}/lost`);
	using saved = new UnpackDirectory(makeScratch(t));
	await t.throwsAsync(prepareRollback(root, {...proposal, conflicts: 'paths'}, saved, signal), {
		message: /cannot copy lost/,
	});
	const planRollback = await prepareRollback(root, proposal, saved, signal);
	fs.cpSync(source, root, {recursive: true});
	fs.writeFileSync(`${root}/skipped`, 'of another writer');
	const {changes, left, unreadable} = await planRollback(toPaths('skipped'));
	t.deepEqual([changes.map(({path}) => path), left, unreadable], [['replaced'], ['lost'], ['lost']]);
});
