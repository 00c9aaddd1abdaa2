/** What a worker thread does itself, since the main thread may be late. */
import test from 'ava';
import {answer, Asking, type ValidationMessage} from '../../../src/overlay/validation/validator-client.ts';

test('the kernel drops the attributes of an accepted file before the main thread is asked for the rest', t => {
	const done: string[] = [];
	const post = (message: ValidationMessage): void => {
		done.push(message.kind);
		if ('cell' in message) answer(message.cell, true);
	};
	new Asking(post, nodeid => done.push(`attributes of ${nodeid}`)).committed(70, 1);
	t.deepEqual(done, ['attributes of 70', 'committed']);
});
