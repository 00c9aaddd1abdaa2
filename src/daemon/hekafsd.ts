#!/usr/bin/env node
/** hekafsd: has V8 keep small heaps, then loads the daemon, which must not be imported before: see below. */
import {setFlagsFromString} from 'node:v8';
import {untilSignal} from '../util/until-signal.ts';

// A signal that ended the process while it loads the rest would leave a dead mount. (ADR-0080)
if (process.env['HEKAFS_LEFT'] !== undefined) void untilSignal();

/**
 * Each thread has a heap of its own, and V8 prefers speed to memory. A daemon with eight threads had 330 MiB after a minute of stress; with
 * the first two flags it had 190 MiB and was no slower. They affect only later allocations. (ADR-0046)
 * In heaps so small, threads that help to collect garbage take more time than they save.
 */
const FLAGS = ['--optimize-for-size', '--semi-space-growth-factor=1', '--no-parallel-scavenge'];

const keepHeapsSmall = (): void => {
	for (const flag of FLAGS) setFlagsFromString(flag);
};
keepHeapsSmall();
// V8 sets the growth factor to 2 with each heap that it makes (Heap::ConfigureHeap), for all heaps.
process.on('worker', worker => worker.once('online', keepHeapsSmall));
// This comes first, too: otherwise memory that is free after loading the daemon would be filled with rarely used tables.
(await import('../posix/process-memory.ts')).keepMallocSmall();
await import('./daemon.ts');
