/** Tests the classification of a disk by the results of its probe writes. */
import {getSystemErrorName} from 'node:util';
import test from 'ava';
import {DiskMonitor, SLOW_MS, STALLED_MS} from '../../../../src/repair/brick-health/disk-monitor.ts';
import {Errno} from '../../../../src/system/posix/errno.ts';
import {sleep} from '../../../../src/system/util/wait.ts';
import {FakeClock} from '../../../support/fake-clock.ts';

class FakeDisk {
	readonly clock = new FakeClock();
	readonly monitor = new DiskMonitor(
		'/srv',
		async () => this.#write(),
		this.clock,
		async () => this.#waitForCpu(),
	);
	latencyMs = 1;
	/** Delays every call, with or without a disk. */
	cpuWaitMs = 0;
	errorCode: keyof typeof Errno | undefined;
	writes = 0;

	async #waitForCpu(): Promise<void> {
		await sleep(this.clock, this.cpuWaitMs);
	}

	async #write(): Promise<void> {
		this.writes++;
		await sleep(this.clock, this.cpuWaitMs + this.latencyMs);
		if (this.errorCode === undefined) return;
		// As Node.js does, which has no name for some errnos.
		const errno = Errno[this.errorCode];
		throw Object.assign(new Error('write'), {errno, code: getSystemErrorName(errno), syscall: 'write'});
	}

	/** Returns the kind of the fault after one check. */
	async check(): Promise<string | undefined> {
		await this.clock.settled(this.monitor.check(), 2 * STALLED_MS);
		return this.monitor.fault?.kind;
	}

	async isResponsive(): Promise<boolean> {
		return this.clock.settled(this.monitor.isResponsive(), 2 * STALLED_MS);
	}
}

test('a stalled disk gets one write, however often it is checked, and recovers', async t => {
	const disk = new FakeDisk();
	disk.latencyMs = 60_000;
	for (let i = 0; i < 3; i++) t.is(await disk.check(), 'stalled');
	t.is(disk.writes, 1);
	t.regex(disk.monitor.fault!.text, /^the disk of \/srv \(.+\) has not completed a write/);
	disk.latencyMs = 1;
	await disk.clock.advance(60_000);
	t.is(await disk.check(), undefined);
});

test('a disk is slow after three slow writes, but not after two', async t => {
	const disk = new FakeDisk();
	disk.latencyMs = SLOW_MS;
	t.deepEqual([await disk.check(), await disk.check(), await disk.check()], [undefined, undefined, 'slow']);
});

test('a busy machine does not make a disk slow, and does not hide a slow one', async t => {
	const disk = new FakeDisk();
	disk.cpuWaitMs = 2 * SLOW_MS;
	for (let i = 0; i < 10; i++) t.is(await disk.check(), undefined);
	disk.latencyMs = SLOW_MS;
	t.deepEqual([await disk.check(), await disk.check(), await disk.check()], [undefined, undefined, 'slow']);
});

for (const [code, kind] of [
	['EROFS', 'read-only'],
	['EIO', 'failing'],
	['EDQUOT', 'over-quota'],
	['ENOSPC', undefined],
	['ENOENT', undefined],
] as const)
	test(`${code} means ${kind ?? 'no fault of the disk'}`, async t => {
		const disk = new FakeDisk();
		disk.errorCode = code;
		t.is(await disk.check(), kind);
	});

test('a disk that has only just stalled or failed is not responsive', async t => {
	const disk = new FakeDisk();
	t.true(await disk.isResponsive());
	disk.errorCode = 'EIO';
	t.false(await disk.isResponsive());
	Object.assign(disk, {errorCode: undefined, latencyMs: 60_000});
	t.false(await disk.isResponsive());
	t.is(disk.monitor.fault, undefined);
});

test('a disk is responsive on a busy machine, but not once it is slow', async t => {
	const disk = new FakeDisk();
	disk.cpuWaitMs = 2 * SLOW_MS;
	for (let i = 0; i < 5; i++) t.true(await disk.isResponsive());
	disk.latencyMs = SLOW_MS;
	t.deepEqual([await disk.check(), await disk.check()], [undefined, undefined]);
	t.false(await disk.isResponsive());
});
