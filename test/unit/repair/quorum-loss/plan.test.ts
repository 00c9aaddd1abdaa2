/** Which source a recovery takes, and when it is refused. */
import test from 'ava';
import {formatRecoveryPlan} from '../../../../src/cli/servers/recover.ts';
import {HekafsError} from '../../../../src/system/errors.ts';
import {reasonFor} from '../../../../src/membership/reasons.ts';
import {type ServerSet} from '../../../../src/membership/server-set.ts';
import {CREDIBILITY, encodeManifest} from '../../../../src/repair/quorum-loss/manifest.ts';
import {
	chooseSources,
	findLastSet,
	requireCompleteSurvey,
	requireLostQuorum,
	requireWorthKeeping,
	type SurveyedSource,
	type Survivor,
} from '../../../../src/repair/quorum-loss/plan.ts';
import {type SourceKind} from '../../../../src/repair/quorum-loss/protocol.ts';
import {assumeBytePath} from '../../../../src/system/util/byte-path.ts';
import {filesystemOf, FS, setOf, uuidOf, uuids} from '../../../support/sets.ts';

const source = (
	n: number,
	kind: SourceKind,
	ctimes: Record<string, number>,
	lineageId: string = FS,
	{content = '', credibility = CREDIBILITY[kind]}: {content?: string; credibility?: number} = {},
): SurveyedSource => ({
	node: uuidOf(n),
	name: `h${n}`,
	kind,
	lineageId,
	manifest: encodeManifest(
		new Map(
			Object.entries(ctimes).map(([path, ms]) => [assumeBytePath(path), {ctime: ms, content, credibility}]),
		),
	),
	bytes: 0,
	omitted: 0,
	defects: [],
});
const rank = (...found: readonly SurveyedSource[]): string =>
	chooseSources(found, {})
		.sources.map(({name, kind, missed}) => `${name} ${kind} ${missed}`)
		.join(', ');

const TREE = {'': 1, d: 3, 'd/a': 2, 'd/b': 3};

test('prefers a brick to an equal mirror, and a newer mirror to a brick', t => {
	t.is(rank(source(1, 'mirror', TREE), source(2, 'brick', TREE)), 'h2 brick 0, h1 mirror 0');
	t.is(rank(source(2, 'brick', TREE), source(1, 'mirror', {...TREE, 'd/a': 4})), 'h1 mirror 0, h2 brick 1');
});

test('counts a removal as a change, also of a whole directory', t => {
	t.is(
		rank(source(1, 'brick', TREE), source(2, 'mirror', {'': 1, d: 4, 'd/a': 2})),
		'h2 mirror 0, h1 brick 1',
	);
	t.is(rank(source(1, 'brick', TREE), source(2, 'mirror', {'': 4})), 'h2 mirror 0, h1 brick 1');
});

test('prefers a complete source to a partial one that has the latest change', t => {
	const partial = source(1, 'brick', {'': 1, c: 9});
	t.is(rank(partial, source(2, 'mirror', {...TREE, c: 1})), 'h2 mirror 1, h1 brick 3');
});

test('is not misled by a time in the future', t => {
	const tree = {...TREE, future: 1e15};
	t.is(rank(source(1, 'brick', tree), source(2, 'mirror', {...tree, 'd/a': 4})), 'h2 mirror 0, h1 brick 1');
});

test('prefers the latest lineage, and takes no history from another one', t => {
	const found = [source(1, 'brick', {...TREE, 'd/a': 9}), source(2, 'mirror', TREE, `${FS}.17`)];
	t.like(chooseSources(found, {}), {chosen: {name: 'h2'}, history: null});
});

test('takes the history from a brick if the files come from a mirror or an archive', t => {
	const found = [source(1, 'brick', TREE), source(2, 'mirror', TREE)];
	t.like(chooseSources(found, {use: {node: uuidOf(2), kind: 'mirror'}}), {
		chosen: {name: 'h2'},
		history: {name: 'h1'},
	});
	t.like(chooseSources(found, {directory: '/x'}), {chosen: null, history: {name: 'h1'}});
	t.throws(() => chooseSources(found, {use: {node: uuidOf(2), kind: 'brick'}}), {message: /not available/});
	t.throws(() => chooseSources([], {}), {message: /no reachable node/});
});

const SET = setOf(3, [1, 2, 3]);
const survivor = (n: number, more: Partial<Survivor> = {}): Survivor => ({
	node: {uuid: uuidOf(n), hostname: `h${n}`},
	set: SET,
	health: 'refusing',
	verdict: 'unknown',
	reasons: [],
	...more,
});
const check =
	(survivors: readonly Survivor[], bricks: readonly number[] = [], set: ServerSet = SET) =>
	(): void =>
		requireLostQuorum(survivors, set, uuids(...bricks));

test('refuses while a quorum is up, is starting, or is seen by another node', t => {
	const refused = {message: /nothing to recover/};
	t.notThrows(check([survivor(3), survivor(4)], [3]));
	t.throws(check([survivor(3)], [2, 3]), refused);
	t.throws(check([survivor(2), survivor(3)]), refused);
	t.throws(check([survivor(3), survivor(4, {verdict: 'agreed'})]), refused);
});

test('accepts servers whose bricks are lost, unusable or obsolete', t => {
	t.notThrows(check([survivor(2, {reasons: [reasonFor.brickLost('x')]}), survivor(3)], [3]));
	t.notThrows(check([survivor(2, {reasons: [reasonFor.serverNeeded(SET, uuids(2, 3), 'x')]})], [2, 3]));
	t.notThrows(check([survivor(1, {verdict: 'agreed'})], [], setOf(1000, [4])));
});

test('refuses during a recovery on another node, and with two filesystems', t => {
	// The cast: only the presence of the ID matters.
	t.throws(check([survivor(4, {acting: 'x' as Survivor['acting']})]), {message: /^h4 is recovering/});
	t.throws(() => findLastSet([survivor(1), survivor(2, {set: setOf(1, [2], filesystemOf(2))})]), {
		message: /different filesystems/,
	});
	t.is(findLastSet([survivor(1), survivor(2, {set: setOf(4, [1, 2])})])?.epoch as number, 4);
});

test('names the paths that only other sources have', t => {
	const found = [source(1, 'brick', {'': 5, one: 5}), source(2, 'brick', {'': 4, other: 4})];
	t.like(chooseSources(found, {}).chosen, {name: 'h1', absent: {count: 1, examples: ['other']}});
});

test('prefers a mirror, then a blaming brick, to a brick with the same ctime and another content', t => {
	const stale = source(1, 'brick', {f: 5}, FS, {content: 'old'});
	t.is(rank(stale, source(2, 'mirror', {f: 5}, FS, {content: 'new'})), 'h2 mirror 0, h1 brick 1');
	const blaming = source(2, 'brick', {f: 5}, FS, {content: 'new', credibility: CREDIBILITY.blamingBrick});
	t.is(rank(stale, blaming), 'h2 brick 0, h1 brick 1');
	t.is(rank(stale, source(2, 'brick', {f: 5}, FS, {content: 'new'})), 'h1 brick 1, h2 brick 1');
});

test('names the archived bricks and mirrors if there is no source, and accepts one', t => {
	t.regex(
		t.throws(() => chooseSources([], {}, ['h2:/retired/x']), {instanceOf: HekafsError}).remedy!,
		/--from DIRECTORY.*h2:\/retired\/x/,
	);
	t.like(chooseSources([], {retired: '/retired/x'}), {chosen: null});
});

test('refuses to choose a source by itself if a survivor was not surveyed', t => {
	const {chosen} = chooseSources([source(1, 'brick', TREE)], {});
	t.throws(() => requireCompleteSurvey({chosen, unsurveyed: ['h2']}, undefined), {message: /of h2/});
	t.notThrows(() => requireCompleteSurvey({chosen, unsurveyed: []}, undefined));
	t.notThrows(() => requireCompleteSurvey({chosen, unsurveyed: ['h2']}, {node: uuidOf(1), kind: 'brick'}));
	t.notThrows(() => requireCompleteSurvey({chosen: null, unsurveyed: ['h2']}, undefined));
});

test('refuses to keep an unused filesystem in place of a used one', t => {
	const keep = (own: boolean, other: boolean) => (): void =>
		requireWorthKeeping({
			own: {entries: 1, isInitial: own},
			others: [{name: 'h2', entries: 9, isInitial: other}],
		});
	t.throws(keep(true, false), {message: /would replace that of h2/});
	for (const allowed of [keep(true, true), keep(false, true), keep(false, false)]) t.notThrows(allowed);
});

test('warns of a partition if no other node responds', t => {
	const found = chooseSources([source(1, 'mirror', TREE)], {});
	const format = (survivors: readonly string[]): string =>
		formatRecoveryPlan(
			{...found, retired: null, survivors, lost: ['h2'], problems: [], unsurveyed: []},
			undefined,
			9,
		);
	t.regex(format([]), /Rule out the network first[^]*lose every newer change/);
	t.notRegex(format(['h3']), /WARNING/);
});
