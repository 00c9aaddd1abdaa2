/** Whether a listing that the kernel has is good enough, and when the files of a directory are listed ahead. */
import test from 'ava';
import {createListingCells, Listings} from '../../../src/overlay/caches/listings.ts';

const DIRECTORY = 70;
const KEPT_MS = 800;

const setUp = () => {
	const clock = {ms: 5000};
	const buffer = createListingCells();
	/** Another thread's view. */
	const thread = (): Listings => new Listings(buffer, () => clock.ms | 0);
	return {clock, thread, listings: thread()};
};

/** @returns after how many lookups the directory is to be listed; -1: not after a hundred */
const lookUpMany = (listings: Listings, asked = true): number => {
	for (let n = 1; n <= 100; n++) if (listings.lookedUp(DIRECTORY, asked)) return n;
	return -1;
};

test('a kept listing is good for who wants names', t => {
	const {clock, thread, listings} = setUp();
	t.true(listings.opened(DIRECTORY, KEPT_MS));
	listings.listed(DIRECTORY, true, true);
	listings.listed(DIRECTORY, false, false);
	clock.ms += 10_000;
	t.true(thread().opened(DIRECTORY, KEPT_MS));
});

test('a kept listing is good for who wants attributes only while the kernel has them', t => {
	const {clock, thread, listings} = setUp();
	listings.opened(DIRECTORY, KEPT_MS);
	listings.listed(DIRECTORY, true, true);
	listings.listed(DIRECTORY, false, true);
	clock.ms += 399;
	t.true(thread().opened(DIRECTORY, KEPT_MS));
	clock.ms += 1;
	t.false(thread().opened(DIRECTORY, KEPT_MS));
});

test('files that are looked up one by one after a listing are listed ahead, again and again, and with the next listing', t => {
	const {clock, listings} = setUp();
	listings.opened(DIRECTORY, KEPT_MS);
	t.is(lookUpMany(listings), 8);
	t.is(lookUpMany(listings), -1);
	clock.ms += 80;
	t.is(lookUpMany(listings), 1);
	clock.ms += 1000;
	t.false(listings.opened(DIRECTORY, KEPT_MS));
});

test('without a listing before it takes more files, quickly one after the other, of which the servers were asked', t => {
	const {clock, listings} = setUp();
	t.is(lookUpMany(listings, false), -1);
	for (let n = 0; n < 100; n++) {
		clock.ms += 10;
		t.false(listings.lookedUp(DIRECTORY, true));
	}
	clock.ms += 101;
	t.is(lookUpMany(listings), 16);
	clock.ms += 80;
	t.is(lookUpMany(listings), 16);
});

test('without a listing before, a directory with more files than are listed at a time is listed once', t => {
	const {clock, listings} = setUp();
	t.is(lookUpMany(listings), 16);
	listings.aheadTo(DIRECTORY, 5n);
	clock.ms += 1000;
	t.is(lookUpMany(listings), -1);
	listings.opened(DIRECTORY, KEPT_MS);
	t.is(lookUpMany(listings), 8);
});

test('listing ahead goes on where it ended, until the directory is opened anew or another one takes its place', t => {
	const {listings} = setUp();
	listings.opened(DIRECTORY, KEPT_MS);
	t.is(listings.aheadFrom(DIRECTORY), 0n);
	for (const cookie of [5n, 0x7fff_ffff_ffff_fff0n, 0x1_8000_0000n]) {
		listings.aheadTo(DIRECTORY, cookie);
		t.is(listings.aheadFrom(DIRECTORY), cookie);
	}
	listings.opened(DIRECTORY, KEPT_MS);
	t.is(listings.aheadFrom(DIRECTORY), 0n);
	listings.aheadTo(DIRECTORY, 5n);
	listings.opened(DIRECTORY + 4096, KEPT_MS);
	t.is(listings.aheadFrom(DIRECTORY), 0n);
});
