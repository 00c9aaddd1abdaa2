/** The resolution of the kernel's timeouts. */
import {bind} from './libc.ts';

const CLOCK_MONOTONIC_COARSE = 6;

const sysClockGetres = bind<(clock: number, into: Buffer) => number>(
	'int clock_getres(int clock, void *into)',
);

/**
 * Returns the length of the kernel's tick (1/HZ) in milliseconds: between 1 and 10.
 * @see clock_getres(2)
 */
export const readTickMs = (): number => {
	const timespec = Buffer.alloc(16);
	sysClockGetres(CLOCK_MONOTONIC_COARSE, timespec);
	return Number(timespec.readBigInt64LE(8)) / 1e6;
};
