/** The read cache must never return stale content. */
import {setTimeout as delay} from 'node:timers/promises';
import test from 'ava';
import {ReadCache} from '../../../../src/system/backing/read-cache.ts';
import {STATX, STATX_SIZE} from '../../../../src/system/posix/statx.ts';

const LONG_AGO_S = 1_700_000_000;

/** Returns the attributes of a file with this ctime. */
const changedAt = (seconds: number, over: {readonly size?: number; readonly ino?: number} = {}): Buffer => {
	const attributes = Buffer.alloc(STATX_SIZE);
	attributes.writeBigInt64LE(BigInt(seconds), STATX.ctimeSec);
	attributes.writeBigUInt64LE(BigInt(over.size ?? 5), STATX.size);
	attributes.writeBigUInt64LE(BigInt(over.ino ?? 7), STATX.ino);
	return attributes;
};

test('caches per path until the attributes change', async t => {
	const cache = new ReadCache();
	let reads = 0;
	const read = async (attributes: Buffer | undefined, path = 'a'): Promise<number> =>
		cache.get(path, attributes, async () => Promise.resolve(++reads));
	t.is(await read(changedAt(LONG_AGO_S)), 1);
	t.is(await read(changedAt(LONG_AGO_S)), 1);
	t.is(await read(changedAt(LONG_AGO_S), 'b'), 2);
	t.is(await read(changedAt(LONG_AGO_S + 1)), 3);
	t.is(await read(changedAt(LONG_AGO_S + 1, {size: 6})), 4);
	t.is(await read(changedAt(LONG_AGO_S + 1, {ino: 8})), 5);
	t.is(await read(changedAt(LONG_AGO_S + 1, {ino: 8})), 5);
});

test('does not cache a recently changed file or one without attributes', async t => {
	const cache = new ReadCache();
	let reads = 0;
	const now = Math.floor(Date.now() / 1000);
	for (const attributes of [changedAt(now), changedAt(now), undefined, undefined])
		await cache.get('a', attributes, async () => Promise.resolve(++reads));
	t.is(reads, 4);
});

test('rereads after the maximum age even if the attributes are unchanged', async t => {
	const cache = new ReadCache();
	let reads = 0;
	const read = async (maxAgeMs: number): Promise<number> =>
		cache.get('a', changedAt(LONG_AGO_S), async () => Promise.resolve(++reads), maxAgeMs);
	t.is(await read(60_000), 1);
	t.is(await read(60_000), 1);
	await delay(20);
	t.is(await read(10), 2);
});
