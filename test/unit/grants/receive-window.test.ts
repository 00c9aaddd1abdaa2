/** Transfers between a holder and a member over distant and slow links. */
import {setTimeout as sleep} from 'node:timers/promises';
import test, {type ExecutionContext} from 'ava';
import {GrantClient, type GrantSession} from '../../../src/grants/client.ts';
import {MAX_WINDOW_BYTES} from '../../../src/grants/receive-window.ts';
import {times} from '../../../src/system/times.ts';
import {startGateway} from '../../support/grant-gateway.ts';
import {type LinkShape, startShapedLink} from '../../support/shaped-link.ts';

const PIECE_BYTES = 64 * 1024;
/** TLS and HTTP/2 add to the data. */
const OVERHEAD = 1.05;

async function* generate(bytes: number): AsyncGenerator<Buffer> {
	for (let at = 0; at < bytes; at += PIECE_BYTES) yield await Promise.resolve(Buffer.alloc(PIECE_BYTES));
}

const count = async (chunks: AsyncIterable<Buffer>): Promise<number> =>
	(await Array.fromAsync(chunks, ({length}) => length)).reduce((sum, length) => sum + length, 0);

/** Each resolves with the number of bytes that have arrived. */
const TRANSFERS = {
	download: async (session: GrantSession, bytes: number) =>
		count(session.stream('/v1/grant/follow', {release: String(bytes)})),
	upload: async (session: GrantSession, bytes: number) =>
		session.call<number>('/v1/grant/command', generate(bytes)),
};

/** Starts a member. Returns a function that connects to it over a new link. */
const startMember = async (t: ExecutionContext) => {
	const member = await startGateway(t, {
		'/v1/grant/follow': ({release}) => generate(Number(release)),
		async *'/v1/grant/command'(input) {
			yield String(await count(input));
		},
	});
	const credential = await member.createGrant({read: ['a']});
	return async (shape: LinkShape) => {
		const link = await startShapedLink(t, member.node.port, shape);
		const members = [{...member.getContact(), port: link.port}];
		const session = await new GrantClient({...credential, members}).connect();
		t.teardown(() => session.close());
		return {link, session};
	};
};

/** The delay must limit the rate, rather than the CPU of a busy machine. */
const DISTANT = {delayMs: 100, bytesPerSecond: Infinity};

for (const [name, transfer] of Object.entries(TRANSFERS)) {
	test(`a distant ${name} has many default windows in flight, but a bounded number`, async t => {
		const {link, session} = await (await startMember(t))(DISTANT);
		t.is(await transfer(session, 8 * 2 ** 20), 8 * 2 ** 20);
		t.true(link.peakBytes > 10 * PIECE_BYTES, `${link.peakBytes} bytes`);
		t.true(link.peakBytes < OVERHEAD * MAX_WINDOW_BYTES, `${link.peakBytes} bytes`);
	});

	test(`a slow ${name} leaves room for pings, also on a link that was fast`, async t => {
		const shape = {delayMs: 5, bytesPerSecond: Infinity};
		const {link, session} = await (await startMember(t))(shape);
		await transfer(session, 8 * 2 ** 20);
		// A small message after a pause, like the heartbeat of a follower.
		await sleep(times.grantQueueMs);
		await transfer(session, PIECE_BYTES);
		await sleep(times.grantQueueMs);
		await transfer(session, PIECE_BYTES);
		[shape.bytesPerSecond, link.peakBytes] = [PIECE_BYTES * 2, 0];
		t.is(await transfer(session, 12 * PIECE_BYTES), 12 * PIECE_BYTES);
		t.true(link.peakBytes < (shape.bytesPerSecond * times.grantPingMs) / 1000, `${link.peakBytes} bytes`);
	});
}

test('only a few connections of a grant can make a member buffer large uploads', async t => {
	const connect = await startMember(t);
	for (let i = 0; i < 4; i++) await TRANSFERS.upload((await connect(DISTANT)).session, PIECE_BYTES);
	const {link, session} = await connect(DISTANT);
	await TRANSFERS.upload(session, 8 * PIECE_BYTES);
	t.true(link.peakBytes < OVERHEAD * PIECE_BYTES, `${link.peakBytes} bytes`);
});
