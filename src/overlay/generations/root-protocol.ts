/** Messages and shared state between the main thread and a generation's root thread. */
import {type MountedRoot} from '../../system/posix/mount.ts';
import {type OverlayBuffers} from '../shared-state.ts';

/** Values of the first word of `RootThreadData.stop`. */
export const ROOT_RUN = 0;
/** Another generation is current: close descriptors as they fall out of use. */
export const ROOT_SUPERSEDED = 1;
/** The overlay is unmounted: close everything. */
export const ROOT_ENDED = 2;

/** The `workerData` of a root thread. */
export interface RootThreadData {
	readonly state: OverlayBuffers;
	/** ROOT_RUN, ROOT_SUPERSEDED or ROOT_ENDED, followed by the request counters at `REQUEST_COUNTERS`. */
	readonly stop: SharedArrayBuffer;
}

/** The generation that a root thread is to manage. Null makes the thread exit. */
export type RootTask = {readonly generation: number; readonly mounted: MountedRoot} | null;

/**
 * A condition that a root thread establishes for all locks.
 * - `checked`: either the lock has stayed exclusive throughout, or its holder gets errors.
 * - `known`: all bricks have the lock; it was reacquired wherever a brick had dropped it.
 */
export type LockCondition = 'checked' | 'known';

/**
 * Index of the request counter for each condition. `checked` reacquires nothing, because it is requested just before
 * bricks are stopped.
 */
export const REQUEST_COUNTERS: Readonly<Record<LockCondition, number>> = {checked: 1, known: 2};
export const STOP_WORDS = 3;

/** A message from a root thread to the main thread. */
export type RootMessage =
	/** The first message: the modules are loaded. */
	| {readonly kind: 'ready'}
	/** The root's attributes, or the errno of opening it. */
	| {readonly kind: 'opened'; readonly attributes: Uint8Array; readonly isFuse: boolean}
	| {readonly kind: 'failed'; readonly errno: number}
	/** Sent once after the generation became current: all locks that were not lost have moved to its mount. */
	| {readonly kind: 'locks moved'}
	/** Reply to a request: whether the condition holds for all locks. */
	| {readonly kind: `locks ${LockCondition}`; readonly all: boolean}
	/** Another node may have had a lock on this file. */
	| {readonly kind: 'lock lost'; readonly path: string};
