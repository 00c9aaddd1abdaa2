/** A receiver and a sender of a brick, connected without a network. */
import {randomUUID} from 'node:crypto';
import * as fs from 'node:fs';
import {rename, writeFile} from 'node:fs/promises';
import {tmpdir} from 'node:os';
import {join} from 'node:path';
import test, {type ExecutionContext} from 'ava';
import {type NodeState} from '../../../../src/membership/node-state.ts';
import {BrickReceiver} from '../../../../src/repair/seed/receiver.ts';
import {BrickSender} from '../../../../src/repair/seed/sender.ts';
import {setOf, uuidOf} from '../../../support/sets.ts';

const [FROM, TO] = [setOf(1, [1, 2]), setOf(2, [1, 2, 3])];

const WRITE_WAIT_MS = 60_000;

const setUp = (t: ExecutionContext) => {
	const scratch = fs.mkdtempSync(join(tmpdir(), 'hekafs-seed-'));
	t.teardown(() => fs.rmSync(scratch, {recursive: true}));
	const at = (path: string): string => join(scratch, path);
	fs.mkdirSync(at('source/.glusterfs'), {recursive: true});
	fs.writeFileSync(at('source/f'), 'early');
	const world = {isFenced: false, down: new Set<string>(), messages: [] as string[]};
	// The sender reads only these fields.
	const getState = () =>
		({brick: {directory: at('source')}, pending: world.isFenced ? {change: {to: TO}} : null}) as NodeState;
	const sender = new BrickSender({state: scratch, run: scratch}, getState);
	const receiver = new BrickReceiver({
		brickDirectory: at('bricks'),
		runDirectory: scratch,
		download: async (server, request, {file, signal}) => {
			if (world.down.has(server)) throw new Error('unreachable');
			await sender.handle(request, async archive => writeFile(file, archive), signal);
		},
		install: async copy => rename(copy, at('bricks/new')),
		log: text => world.messages.push(text),
		writeWaitMs: WRITE_WAIT_MS,
		isWorthwhile: () => true,
	});
	const copy = async (): Promise<void> => receiver.copy(FROM, () => undefined);
	return {at, world, sender, receiver, copy};
};

const installAtOnce = async (install: () => Promise<void>): Promise<void> => install();

test('installs the copy with the changes up to the fence, and leaves nothing else', async t => {
	const {at, world, receiver, copy} = setUp(t);
	world.down.add(uuidOf(1));
	await copy();
	fs.writeFileSync(at('source/f'), 'late');
	world.isFenced = true;
	t.true(await receiver.finish(TO, 0, installAtOnce));
	await receiver.discard();
	t.is(fs.readFileSync(at('bricks/new/f'), 'utf8'), 'late');
	t.deepEqual([fs.readdirSync(at('bricks')), fs.readdirSync(at('seed'))], [['new'], []]);
});

test('installs nothing if the sender is not fenced', async t => {
	const {at, world, receiver, copy} = setUp(t);
	await copy();
	t.false(await receiver.finish(TO, 0, installAtOnce));
	t.regex(world.messages.at(-1)!, /not fenced/);
	await receiver.discard();
	t.deepEqual(fs.readdirSync(at('bricks')), []);
});

test('installs nothing if the final pass would outlast the wait of the writers', async t => {
	const {world, receiver, copy} = setUp(t);
	await copy();
	world.isFenced = true;
	t.false(await receiver.finish(TO, WRITE_WAIT_MS - 1000, installAtOnce));
	t.regex(world.messages.at(-1)!, /longer than --write-wait/);
});

test('starts again if the sender has lost its state, without files of the first copy', async t => {
	const {at, world, sender, receiver, copy} = setUp(t);
	await copy();
	await sender.removeExpired(0);
	fs.renameSync(at('source/f'), at('source/g'));
	await copy();
	world.isFenced = true;
	t.true(await receiver.finish(TO, 0, installAtOnce));
	t.deepEqual(fs.readdirSync(at('bricks/new')), ['.glusterfs', 'g']);
});

test('leaves the brick to self-heal if no server can send it', async t => {
	const {at, world, receiver, copy} = setUp(t);
	world.down = new Set([uuidOf(1), uuidOf(2)]);
	await copy();
	t.deepEqual(fs.readdirSync(at('bricks')), []);
	t.false(await receiver.finish(TO, 0, installAtOnce));
});

test('serves two receivers at once', async t => {
	const {world, sender, receiver, copy} = setUp(t);
	await copy();
	await sender.handle(
		{copy: randomUUID(), pass: 0},
		async archive => writeFile('/dev/null', archive),
		new AbortController().signal,
	);
	world.isFenced = true;
	t.true(await receiver.finish(TO, 0, installAtOnce));
});
