/** The transfer of a tar stream between two nodes. */
import {randomBytes} from 'node:crypto';
import {Readable} from 'node:stream';
import {buffer} from 'node:stream/consumers';
import test from 'ava';
import {fetchTree, TreeSender} from '../../../src/recovery/transfer.ts';
import {uuidOf} from '../../support/sets.ts';

const CHUNKS = [randomBytes(5 * 2 ** 20), randomBytes(100), randomBytes(2 ** 20)];

const createSender = (failure?: Error): TreeSender =>
	new TreeSender(async function* () {
		yield* Readable.from(CHUNKS);
		if (failure !== undefined) throw failure;
	});

const fetchFrom = (sender: TreeSender): AsyncGenerator<Buffer> =>
	fetchTree(async (_peer, request) => request.kind === 'read' && sender.read(request), uuidOf(1), 'brick');

test('transfers chunks that are larger and smaller than a reply', async t => {
	t.true((await buffer(fetchFrom(createSender()))).equals(Buffer.concat(CHUNKS)));
});

test('fails instead of ending early if the source fails', async t => {
	await t.throwsAsync(buffer(fetchFrom(createSender(new Error('EIO')))), {message: 'EIO'});
});

test('a new transfer ends an unfinished one', async t => {
	const sender = createSender();
	const first = fetchFrom(sender);
	await first.next();
	t.true((await buffer(fetchFrom(sender))).equals(Buffer.concat(CHUNKS)));
	await t.throwsAsync(first.next(), {message: /interrupted/});
});
