/** Which names need not be asked for again after a lock. */
import test from 'ava';
import {RevalidatedNames, createNotedNames} from '../../../src/overlay/caches/noted-names.ts';
import {createFreshnessCells, Freshness} from '../../../src/overlay/caches/freshness.ts';

const THERE = {parent: 1, reuse: 0, name: Buffer.from('counter')};

const setUp = () => {
	const buffer = createFreshnessCells();
	const names = createNotedNames();
	const thread = () => {
		const parts = {isShared: () => true, nodes: () => [], drop: () => true};
		const freshness = new Freshness(buffer, parts);
		freshness.begin();
		return {freshness, asked: new RevalidatedNames(names, freshness)};
	};
	return {one: thread(), other: thread()};
};

test('a name that was asked for after the last lock is known by all threads until the next one', t => {
	const {one, other} = setUp();
	one.freshness.invalidateAfterLock();
	t.false(one.asked.has(THERE));
	one.asked.add(THERE, one.freshness.locks);
	t.true(other.asked.has(THERE));
	other.freshness.invalidateAfterLock();
	t.false(one.asked.has(THERE));
});

test('an answer to a question from before a lock does not count after it', t => {
	const {one, other} = setUp();
	const {locks} = one.freshness;
	other.freshness.invalidateAfterLock();
	one.asked.add(THERE, locks);
	t.false(one.asked.has(THERE));
});

test('who makes a name knows it, unless somebody else had a lock at the same time', t => {
	const {one, other} = setUp();
	one.freshness.invalidateAfterLock();
	one.asked.made(THERE);
	t.true(other.asked.has(THERE));
	one.freshness.begin();
	other.freshness.invalidateAfterLock();
	one.freshness.invalidateAfterLock();
	one.asked.made(THERE);
	t.false(one.asked.has(THERE));
});
