/** The cache of directory descriptors: lookup, eviction, bounds and pinning. */
import test from 'ava';
import {
	createDirectoryBuffer,
	DIRECTORIES_MAX,
	DirectoryCache,
} from '../../../src/overlay/tables/directory-fds.ts';

/** Creates a cache and a list of the descriptors that it closes. */
const build = () => {
	const closed: number[] = [];
	return {cache: new DirectoryCache(createDirectoryBuffer(), fd => void closed.push(fd)), closed};
};
const key = (nodeid: number, generation = 1, inodeGeneration = 0) => ({nodeid, inodeGeneration, generation});

test('matches on node ID, inode generation and mount generation', t => {
	const {cache, closed} = build();
	const pinned = cache.add(key(70), 5);
	t.deepEqual(closed, []);
	t.deepEqual(cache.pin(key(70)), pinned);
	t.is(cache.pin(key(70, 2)), undefined);
	t.is(cache.pin(key(70, 1, 1)), undefined);
	t.deepEqual(cache.add(key(70), 6), pinned);
	t.deepEqual(closed, [6], 'another thread was first');
});

test('evicts only unpinned descriptors', t => {
	const {cache, closed} = build();
	const pins = [1, 2, 3, 4].map(i => cache.add(key(64 + i * 256), i));
	t.deepEqual(cache.add(key(64), 9), {fd: 9, slot: -1});
	t.deepEqual(closed, []);
	cache.unpin(pins[1]!);
	cache.add(key(64), 9);
	t.deepEqual(closed, [2]);
	t.is(cache.pin(key(64 + 512)), undefined);
	t.deepEqual(cache.drop(64 + 256), []);
	cache.unpin(pins[0]!);
	t.deepEqual(cache.drop(64 + 256), [1]);
});

test('stays within its capacity and sweeps a generation', t => {
	const {cache, closed} = build();
	for (let i = 64; i < 5000; i++) cache.unpin(cache.add(key(i, i % 2), i));
	t.is(5000 - 64 - closed.length, DIRECTORIES_MAX);
	const swept = cache.sweep(0);
	t.is(swept.length, DIRECTORIES_MAX / 2);
	t.true(swept.every(fd => fd % 2 === 0));
});
