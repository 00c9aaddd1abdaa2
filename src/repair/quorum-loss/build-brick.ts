/** Builds the brick of a recovered filesystem. Nothing refers to it until the state file does, so any step may fail. */
import {rename, rm} from 'node:fs/promises';
import path from 'node:path';
import {EXTRACT} from '../../store/backup/archive.ts';
import {firstLines} from '../../store/backup/filters.ts';
import {HekafsError} from '../../system/errors.ts';
import {prepareBrick, syncDirectory, writeRollbackStamp} from '../../gluster/brick-directory.ts';
import {type ControllerState} from '../../heal/controller-state.ts';
import {INTERNAL_METADATA, writeMarker, writeRecord} from '../../heal/metadata.ts';
import {type GenerationMount} from '../../heal/ports.ts';
import {formatRollbackStamp} from '../../membership/rollback-stamp.ts';
import {computeSetId, type ServerSet} from '../../membership/server-set.ts';
import {run} from '../../system/subprocess/command.ts';
import {type RecoveryStep} from '../../system/util/pause-point.ts';
import {pollUntil} from '../../system/util/wait.ts';

/** An uncompressed tar file on the local disk. */
export interface FetchedTree {
	readonly file: string;
	readonly bytes: number;
}

export interface BrickContents {
	/** A set whose only server is this node. */
	readonly set: ServerSet;
	readonly files: FetchedTree;
	readonly history: FetchedTree | undefined;
	readonly signal: AbortSignal;
	/** Receives the warnings of tar, such as an extended attribute that cannot be set. */
	readonly warn: (text: string) => void;
	/** Called before each step, with its name and a description. */
	readonly beginStep: (name: RecoveryStep, text: string) => Promise<void>;
}

const CONNECT_SCHEDULE = {intervalMs: 50, timeoutMs: 25_000};
/** The deadline allows for half a second per member, each of which takes at least one tar block of 512 bytes. */
const EXTRACT_BASE_MS = 60_000;
const EXTRACT_MS_PER_BYTE = 1;
const MAX_TIMER_MS = 2 ** 30;

const extract = async (
	{file, bytes}: FetchedTree,
	mount: GenerationMount,
	{signal, warn}: BrickContents,
): Promise<void> => {
	const timeoutMs = Math.min(MAX_TIMER_MS, EXTRACT_BASE_MS + bytes * EXTRACT_MS_PER_BYTE);
	const {exitCode, stderr} = await run('tar', [...EXTRACT, '-f', file, '-C', mount.path], {
		timeoutMs,
		signal,
	});
	const isFull = /No space left on device|Disk quota exceeded/.test(stderr);
	if (exitCode === 0 && !isFull) {
		if (stderr !== '') warn(firstLines(stderr));
		return;
	}
	throw new HekafsError(
		isFull ? 'HEKAFS_NO_SPACE' : 'HEKAFS_PROGRAM_FAILED',
		`cannot fill the new brick: ${firstLines(stderr)}`,
		{
			remedy: `Nothing was changed. ${isFull ? 'Free some space' : 'Check brick.log'}, or recover on another node.`,
		},
	);
};

/** Writes through a mount, so that GlusterFS itself creates its metadata. */
const fill = async (node: ControllerState, contents: BrickContents): Promise<void> => {
	const {set, files, history, beginStep} = contents;
	const mount = await node.ports.mounts.mount(set);
	try {
		const isConnected = async (): Promise<boolean> => (await mount.up().catch(() => undefined))?.size === 1;
		if (!(await pollUntil(isConnected, CONNECT_SCHEDULE)))
			throw new HekafsError('HEKAFS_MOUNT_FAILED', 'cannot mount the new brick', {
				remedy: 'Nothing was changed. Check client.log and brick.log, or recover on another node.',
			});
		if (history !== undefined) {
			await beginStep('history', 'Copying the history');
			await extract(history, mount, contents);
		}
		await mount.store.mkdir(INTERNAL_METADATA.directory, 0o700);
		await writeRecord(mount.store, {
			format: 1,
			set,
			changedBy: node.self,
			changedAt: new Date().toISOString(),
		});
		await writeMarker(mount.store, {
			format: 1,
			filesystemId: set.filesystemId,
			...set.servers[0]!,
			since: set.epoch,
		});
		// Last, so that the root gets the times of the source.
		await beginStep('files', 'Copying the files');
		await extract(files, mount, contents);
		await beginStep('check', 'Checking the cluster again');
	} finally {
		await mount.end();
	}
};

/**
 * Stops this node's brick, and creates and fills a new one. Requires the brick lock. The old brick is not modified.
 * @param parent The directory of this node's bricks.
 * @param confirm Called once the brick is complete. If it throws, the brick is deleted.
 * @returns The directory of the new brick, which is stopped.
 * @throws HekafsError HEKAFS_NO_SPACE, HEKAFS_BRICK_FAILED, HEKAFS_MOUNT_FAILED or HEKAFS_PROGRAM_FAILED; the signal's reason.
 */
export const buildBrick = async (
	node: ControllerState,
	parent: string,
	contents: BrickContents,
	confirm: () => Promise<void>,
): Promise<string> => {
	const {bricks} = node.ports;
	const {set} = contents;
	// The name is fixed, so that the next attempt finds the partial copy of one that was killed.
	const partial = path.join(parent, '.recovering');
	const discard = async (): Promise<void> => {
		await bricks.stop();
		await rm(partial, {recursive: true, force: true});
	};
	await bricks.stopSelfHeal();
	await discard();
	try {
		await prepareBrick(partial, set.filesystemId);
		await writeRollbackStamp(partial, formatRollbackStamp({epoch: set.epoch, at: Date.now()}));
		await bricks.start(set, partial);
		await fill(node, contents);
		await bricks.stop();
		await confirm();
	} catch (error) {
		await discard().catch(() => undefined);
		throw error;
	}
	const directory = path.join(parent, computeSetId(set));
	await rename(partial, directory);
	await syncDirectory(parent);
	return directory;
};
