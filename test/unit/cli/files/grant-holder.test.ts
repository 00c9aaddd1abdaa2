/** What the holder of a grant sends to a member. */
import test from 'ava';
import {toExplicitArgs} from '../../../../src/cli/files/grant-holder.ts';

test('a member of 0.6.0 is asked for the rollback that is the default', t => {
	const translate = (line: string, flags: object): string =>
		toExplicitArgs(line.split(' '), 'apply', flags).join(' ');
	t.is(translate('--json apply -- a b', {rollback: true}), '--json apply --rollback-on-failure -- a b');
	t.is(translate('apply a b --no-rollback', {rollback: false}), 'apply a b');
	t.is(translate('apply a b --no-wait', {rollback: true, wait: false}), 'apply a b --no-wait');
	t.is(translate('log', {}), 'log');
});
