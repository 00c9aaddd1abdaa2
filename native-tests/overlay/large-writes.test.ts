/** Writes through a write-only descriptor, which bypasses the page cache from Linux 7.2 on. */
import test from 'ava';
import {withOverlay} from '../support/overlay/overlay-under-test.ts';

const PAGES = 256;

test.serial('one write from untouched memory is not split into pages', async t => {
	await withOverlay(t, async ({ok, stats}) => {
		const before = await stats();
		// bytes() uses calloc(3), which leaves a large buffer unmapped.
		await ok(`python3 -c "
import os
assert os.write(os.open('$M/f', os.O_WRONLY | os.O_CREAT), bytes(${PAGES} * 4096)) == ${PAGES} * 4096"`);
		const requests = (await stats()).requests - before.requests;
		t.true(requests < PAGES / 8, `${requests} requests`);
	});
});

test.serial('an open descriptor and a mapping on the same node see an overwrite', async t => {
	await withOverlay(t, async ({ok}) => {
		const seen = await ok(`printf old >$M/f; python3 -c "
import mmap, os
reader = os.open('$M/f', os.O_RDONLY)
mapping = mmap.mmap(reader, 3, prot=mmap.PROT_READ)
print(mapping[:].decode(), end=' ')
os.write(os.open('$M/f', os.O_WRONLY), b'new')
print(mapping[:].decode(), os.pread(reader, 3, 0).decode())"`);
		t.is(seen, 'old new new');
	});
});
