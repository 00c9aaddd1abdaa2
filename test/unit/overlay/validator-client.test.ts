/** What a worker thread does itself in case the main thread is slow. */
import test from 'ava';
import {
	sendValidationReply,
	ValidatorClient,
	type ValidationMessage,
} from '../../../src/overlay/validation/validator-client.ts';

test('invalidates the attributes of a committed file before notifying the main thread', t => {
	const done: string[] = [];
	const post = (message: ValidationMessage): void => {
		done.push(message.kind);
		if ('replyBuffer' in message) sendValidationReply(message.replyBuffer, true);
	};
	new ValidatorClient(post, nodeid => done.push(`attributes of ${nodeid}`)).committed(70, 1);
	t.deepEqual(done, ['attributes of 70', 'committed']);
});
