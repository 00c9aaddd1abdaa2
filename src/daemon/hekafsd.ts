#!/usr/bin/env node
/** The entry point of hekafsd. Tunes V8 and malloc for low memory use, and only then runs the daemon's modules. */
import {setFlagsFromString} from 'node:v8';
import {runInNewContext} from 'node:vm';
import {hasTestProfile} from '../system/util/timing-profile.ts';
import {waitForStopSignal} from '../system/util/until-signal.ts';

// After a reload, this receives a signal that has arrived while the bundle was loading (scripts/bundle.sh).
if (process.env['HEKAFS_LEFT'] !== undefined) void waitForStopSignal();

/**
 * Each thread has its own heap, and V8 favours speed over memory. With eight threads the daemon used 330 MiB after a
 * minute of stress; with the first two flags it used 190 MiB and was no slower. The flags affect only later
 * allocations (ADR-0086). In heaps this small, parallel scavenging costs more time than it saves. Sparkplug would in
 * time compile every periodic job, for about 10 MiB. Maglev stays on, since warm reads take half as long again without it.
 */
const FLAGS = [
	'--optimize-for-size',
	'--semi-space-growth-factor=1',
	'--no-parallel-scavenge',
	'--no-sparkplug',
];

const keepHeapsSmall = (): void => {
	// The flags cost a tenth of the CPU time of a daemon that runs for only a minute, and tests start hundreds.
	if (hasTestProfile()) return;
	for (const flag of FLAGS) setFlagsFromString(flag);
};
keepHeapsSmall();
if (!hasTestProfile()) {
	// For `compactHeap`. The flag defines `gc` only in new contexts, such as those of the workers.
	setFlagsFromString('--expose-gc');
	globalThis.gc = runInNewContext('gc') as typeof gc;
}
// Each new heap resets the growth factor to 2 for all heaps (Heap::ConfigureHeap).
process.on('worker', worker => worker.once('online', keepHeapsSmall));
// Tune malloc before loading the daemon, or rarely used tables would fill the memory that loading frees.
void import('../system/posix/process-memory.ts').then(async ({limitMallocOverhead}) => {
	limitMallocOverhead();
	return import('./daemon.ts');
});
