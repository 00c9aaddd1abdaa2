/** Connections between members while a name server is silent. */
import test from 'ava';
import {connectTls} from '../../../../src/membership/keys/tls-client.ts';
import {memberCredentials, startNode} from '../../../support/http-node.ts';
import {stubResolver} from '../../../support/stub-resolver.ts';

test.serial(
	'a member uses the answer of a lookup that has outlasted its request, until the name is gone',
	async t => {
		await using node = await startNode();
		const {key} = (await memberCredentials()).b;
		let answer = Promise.withResolvers<null>();
		stubResolver(t, 'member.invalid', async () => answer.promise);
		const connect = async (signal: AbortSignal): Promise<string> => {
			using connection = await connectTls({address: 'member.invalid', port: node.port}, key, signal);
			return connection.ip;
		};
		await t.throwsAsync(connect(AbortSignal.timeout(10)), {name: 'TimeoutError'});
		answer.resolve(null);
		await new Promise(setImmediate);
		answer = Promise.withResolvers();
		t.is(await connect(AbortSignal.timeout(10_000)), '127.0.0.1');

		answer.reject(Object.assign(new Error('no such name'), {code: 'ENOTFOUND'}));
		await new Promise(setImmediate);
		answer = Promise.withResolvers();
		await t.throwsAsync(connect(AbortSignal.timeout(500)), {name: 'TimeoutError'});
	},
);
