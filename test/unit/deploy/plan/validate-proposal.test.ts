/** Which messages of a validator reach a user who may not read private files. */
import {generateKeyPairSync} from 'node:crypto';
import {readFileSync, writeFileSync} from 'node:fs';
import {join} from 'node:path';
import test from 'ava';
import {validateProposedTree, WITHHELD} from '../../../../src/deploy/plan/validate-proposal.ts';
import {DirectoryReader} from '../../../../src/store/tree/reader.ts';
import {assumeBytePath} from '../../../../src/system/util/byte-path.ts';
import {prepare} from '../../../support/apply-plans.ts';

const KEY = generateKeyPairSync('ec', {namedCurve: 'P-256'}).privateKey.export({
	format: 'pem',
	type: 'pkcs8',
});

test('a validator may load a private key for a holder, but may quote neither it nor a password', async t => {
	const root = join(prepare(t, ''), 'root');
	const validate = async (content: string | Buffer, describe: (text: string) => string): Promise<string> => {
		writeFileSync(join(root, 'p/f'), content, {mode: 0o600});
		const path = assumeBytePath('p/');
		const host = {
			signal: new AbortController().signal,
			report: {mountpoint: root},
			readable: ['p'],
			mayReadPrivate: () => false,
			proveTree: async () => Promise.resolve(new DirectoryReader(root)),
			validateTree: async (copy: {root: string}) =>
				Promise.resolve([
					{
						path,
						name: 'v',
						result: 'rejected',
						message: describe(readFileSync(join(copy.root, 'p/f'), 'utf8')),
					},
				]),
		};
		// The casts are safe: the validation uses only these parts.
		const [result] = await validateProposedTree(host as never, {changes: [], current: new Map()} as never, {
			paths: [path],
		});
		return result!.message!;
	};
	const quote = (text: string): string => `unknown directive ${text.split('\n')[1] ?? ''}`;
	t.is(await validate(KEY, text => (text === '' ? 'no key' : 'duplicate location')), 'duplicate location');
	for (const content of [KEY, 'user app\nhunter2\n'])
		t.true((await validate(content, quote)).startsWith(WITHHELD));
});
