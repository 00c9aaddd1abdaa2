import {existsSync, mkdtempSync, rmSync} from 'node:fs';
import {tmpdir} from 'node:os';
import {join} from 'node:path';
import test, {type ExecutionContext} from 'ava';
import {Problems} from '../../../../src/heal/problems.ts';
import {type ControllerState} from '../../../../src/heal/controller-state.ts';
import {type ScrubResult} from '../../../../src/membership/scrub-result.ts';
import {ScrubState} from '../../../../src/repair/scrub/scrub-state.ts';
import {until} from '../../../support/scratch-mirror.ts';
import {filesystemOf, FS, makeNodeReport, NOW, setOf, uuidOf} from '../../../support/sets.ts';
import {Gate} from '../../../../src/membership/gate.ts';

const SET = setOf(2, [1, 2]);

const resultOf = (sequence: number, unrepaired: number, filesystemId = FS): ScrubResult => ({
	filesystemId,
	sequence,
	finishedAt: NOW,
	tookMs: 1,
	entries: 9,
	skipped: 0,
	repaired: 0,
	unrepaired,
	undecided: 0,
	damaged: unrepaired === 0 ? [] : [uuidOf(2)],
});

const createState = (t: ExecutionContext, directory = mkdtempSync(join(tmpdir(), 'hekafs-scrub-'))) => {
	t.teardown(() => rmSync(directory, {recursive: true, force: true, maxRetries: 5}));
	const ports = {gate: new Gate(), now: () => 0};
	// The cast: the test provides only the parts of a node that `ScrubState` reads.
	const node = {
		state: {filesystemId: FS, set: SET},
		problems: new Problems(),
		ports,
	} as unknown as ControllerState;
	return {
		directory,
		state: new ScrubState(node, directory),
		getReason: () => node.problems.get('scrub')?.text,
	};
};

test('only a newer result of the same filesystem clears the reason', t => {
	const {state, getReason} = createState(t);
	for (const result of [resultOf(5, 1), resultOf(4, 0), resultOf(6, 0, filesystemOf(2))])
		state.update({result, unrepairedPaths: []});
	t.is(getReason(), 'a scrub found 1 file with different replicas; damaged on h2');
	state.update({result: resultOf(6, 0), unrepairedPaths: []});
	t.is(getReason(), undefined);
});

test('takes over results from the reports of config servers only', t => {
	const {state, getReason} = createState(t);
	state.applyReports([makeNodeReport(3, SET, {scrub: resultOf(5, 1)})]);
	t.is(getReason(), undefined);
	state.applyReports([makeNodeReport(2, SET, {scrub: resultOf(5, 1)})]);
	t.not(getReason(), undefined);
});

test('a difference survives a restart', async t => {
	const {state, directory} = createState(t);
	state.update({result: resultOf(5, 1), unrepairedPaths: [7]});
	await until('the record is persisted', () => existsSync(join(directory, 'scrub.json')));
	const restarted = createState(t, directory);
	await restarted.state.load();
	t.not(restarted.getReason(), undefined);
	t.deepEqual(restarted.state.record?.unrepairedPaths, [7]);
});

test('issues increasing sequence numbers above that of the last result', t => {
	const {state} = createState(t);
	const future = 2 * Date.now();
	state.update({result: resultOf(future, 0), unrepairedPaths: []});
	t.deepEqual([state.issueSequence(), state.issueSequence()], [future + 1, future + 2]);
});
