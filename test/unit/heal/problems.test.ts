import test from 'ava';
import {Problems} from '../../../src/heal/problems.ts';
import {reasonFor} from '../../../src/membership/reasons.ts';

test('signals a problem that appears, gets another code or ends, but not a new text', t => {
	const problems = new Problems();
	const seen: unknown[] = [];
	problems.changed.subscribe(() => seen.push(problems.get('disk')));
	const setProblem = problems.claim('disk');
	const [failing, overQuota] = [reasonFor.diskFailing('a'), reasonFor.quotaExceeded('a')];
	for (const reason of [undefined, failing, reasonFor.diskFailing('b'), overQuota, undefined])
		setProblem(reason);
	problems.claim('mount')(reasonFor.mountFailed('a'));
	t.deepEqual(seen, [failing, overQuota, undefined]);
});

test('a source of problems has one owner', t => {
	const problems = new Problems();
	problems.claim('disk');
	t.throws(() => problems.claim('disk'), {message: /two owners/});
});
