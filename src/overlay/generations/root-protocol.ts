/** Messages between the main thread and the thread of a generation's root. */
import {type MountedRoot} from '../../posix/mount.ts';
import {type SharedState} from '../shared-state.ts';

/** States of the stop cell. */
export const RUN = 0;
/** Another generation is current: close descriptors as they fall out of use. */
export const SUPERSEDED = 1;
/** The overlay is unmounted: close everything. */
export const ENDED = 2;

export interface RootThreadData {
	readonly state: SharedState;
	/** RUN, SUPERSEDED or ENDED; behind it the counts at `ASKED`. */
	readonly stop: SharedArrayBuffer;
}

/** The thread's task; null: it is not needed. */
export type RootTask = {readonly generation: number; readonly mounted: MountedRoot} | null;

/**
 * `checked`: no other node can have had the lock, or its holder gets errors. `known`: all bricks know the lock; it was taken anew where a
 * brick had forgotten it.
 */
export type LocksAre = 'checked' | 'known';

/** Indexes of the cells that count the requests for each. A check alone takes nothing anew: it comes right before bricks are stopped. */
export const ASKED: Readonly<Record<LocksAre, number>> = {checked: 1, known: 2};
export const STOP_CELLS = 3;

export type RootMessage =
	/** The first message: the modules are loaded. */
	| {readonly kind: 'waits'}
	/** The root's attributes, or the errno of opening it. */
	| {readonly kind: 'opened'; readonly attributes: Uint8Array; readonly isFuse: boolean}
	| {readonly kind: 'failed'; readonly errno: number}
	/** Once, after the generation became current: its mount has taken over the locks, as far as they were not lost. */
	| {readonly kind: 'locks moved'}
	/** On request: whether it holds for all locks. */
	| {readonly kind: `locks ${LocksAre}`; readonly all: boolean}
	/** Another node may have had a lock on this file. */
	| {readonly kind: 'lock lost'; readonly path: string};
