import {hostname} from 'node:os';
import test from 'ava';
import {confirmReset} from '../../../../src/cli/members/machine.ts';
import {type Terminal} from '../../../../src/cli/terminal.ts';

test('reset-identity --force names what it archives, and continues only after the host name is typed', async t => {
	let warning = '';
	const confirm = async (typed: string | undefined): Promise<void> => {
		const terminal: Pick<Terminal, 'err' | 'ask'> = {
			err(text) {
				warning = text;
			},
			ask: async () => Promise.resolve(typed),
		};
		const {signal} = new AbortController();
		return confirmReset(
			{terminal: terminal as Terminal, signal},
			{state: '/state', glusterdDir: '/glusterd'},
		);
	};
	await t.throwsAsync(confirm(undefined), {code: 'HEKAFS_USAGE'});
	await t.throwsAsync(confirm(''), {code: 'HEKAFS_REFUSED'});
	await t.notThrowsAsync(confirm(hostname()));
	t.regex(warning, /brick.*\/state\/retired.*data volumes.*\/glusterd\//s);
});
