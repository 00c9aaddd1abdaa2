/** What a worker thread does itself in case the main thread is slow. */
import test from 'ava';
import {ValidatorClient, type ValidationMessage} from '../../../src/overlay/validation/validator-client.ts';
import {sendResult} from '../../../src/overlay/main-thread-call.ts';

test('invalidates the attributes of a committed file before notifying the main thread', t => {
	const done: string[] = [];
	const post = (message: ValidationMessage): void => {
		done.push(message.kind);
		if ('replyBuffer' in message) sendResult(message.replyBuffer, 0);
	};
	new ValidatorClient(post, nodeid => done.push(`attributes of ${nodeid}`)).committed(70, 1);
	t.deepEqual(done, ['attributes of 70', 'committed']);
});
