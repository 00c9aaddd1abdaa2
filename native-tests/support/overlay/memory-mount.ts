/** Mounts the in-memory filesystem for the duration of a test. */
import fs from 'node:fs';
import os from 'node:os';
import path from 'node:path';
import type {ExecutionContext} from 'ava';
import {mountSession, type Session, type SessionOptions} from '../../../src/fuse/session.ts';
import type {RunningChild} from '../child.ts';
import {SLOT, createMemoryState} from './memory-state.ts';

export const isMounted = (mountpoint: string): boolean =>
	fs.readFileSync('/proc/self/mountinfo', 'utf8').includes(` ${mountpoint} `);

/** Waits for the children and returns their exit codes. */
export const waitForExitCodes = (children: readonly RunningChild[]): Promise<readonly (number | null)[]> =>
	Promise.all(children.map(async c => (await c.result).code));

const MEMORY_FILESYSTEM = new URL('./memory-filesystem.js', import.meta.url);

export interface Fixture {
	readonly mountpoint: string;
	readonly session: Session;
	readonly slots: Int32Array;
	readonly problems: string[];
	/** Unblocks all hung operations and lets later ones pass. */
	readonly release: () => void;
}

/** Mounts the filesystem, runs `body` and unmounts, even if `body` fails. */
export const withMount = async (
	t: ExecutionContext,
	options: Partial<SessionOptions>,
	body: (f: Fixture) => Promise<void>,
): Promise<void> => {
	const mountpoint = fs.mkdtempSync(path.join(os.tmpdir(), 'hekafs-fuse-'));
	const state = createMemoryState();
	const slots = new Int32Array(state.slots);
	const problems: string[] = [];
	const release = (): void => {
		Atomics.store(slots, SLOT.hanging, 0);
		Atomics.notify(slots, SLOT.hanging);
	};
	const session = await mountSession({
		mountpoint,
		fsname: 'memory',
		subtype: 'test',
		workerModule: MEMORY_FILESYSTEM,
		workerData: state,
		onProblem: problem => problems.push(problem),
		...options,
	});
	try {
		await body({mountpoint, session, slots, problems, release});
	} finally {
		release();
		await session.unmount();
		t.false(isMounted(mountpoint));
		fs.rmdirSync(mountpoint);
	}
};
