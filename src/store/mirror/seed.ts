/**
 * Copies a whole mirror from one node to another as a tar archive (ADR-0025). hekafsd has no pipes to its subprocesses
 * (src/system/subprocess/launcher.ts), so both nodes spool the archive next to their tree. That also keeps a slow receiver
 * from delaying the sender's mirror.
 */
import {statfs} from 'node:fs/promises';
import {fsync, orThrow} from '../../system/backing/files.ts';
import {HekafsError} from '../../system/errors.ts';
import {classifySpace, RESERVE_BYTES} from '../../membership/space.ts';
import {close} from '../../system/posix/files.ts';
import * as pooled from '../../system/posix/pooled.ts';
import {run} from '../../system/subprocess/command.ts';
import {fetchTreeMetadata, MIRROR_TREE_NAME, type MirrorMetadata, XATTR_PATTERN} from './record.ts';
import {type MirrorStore, type StagedEntry, writeMetadata} from './store.ts';

/** What a node without a mirror requests from a config server. */
export interface SeedRequest {
	readonly filesystem: string;
}

/**
 * Stores another node's archive in a file.
 * @returns Whether a node was found that offers one.
 */
export type SeedDownload = (request: SeedRequest, file: string, signal: AbortSignal) => Promise<boolean>;

/** Enough for 100,000 files on a slow disk. */
const TAR_TIMEOUT_MS = 120_000;
/** The headers and padding of one member, without compression. */
const MEMBER_OVERHEAD_BYTES = 2560;

/** The zstd frame has a checksum of the whole archive. */
const FORMAT = ['--zstd', '--xattrs', `--xattrs-include=${XATTR_PATTERN}`];

const toPath = ({path}: StagedEntry): string => path.toString();

/** tar only warns of an extended attribute that it cannot set, so any message is a failure. */
const runTar = async (args: readonly string[], signal: AbortSignal): Promise<void> => {
	const {exitCode, stderr} = await run('tar', [...FORMAT, '--force-local', ...args], {
		timeoutMs: TAR_TIMEOUT_MS,
		signal,
	});
	if (exitCode !== 0 || stderr !== '')
		throw new HekafsError('HEKAFS_PROGRAM_FAILED', `tar failed: ${stderr.split('\n', 1)[0]}`);
};

/**
 * Archives the mirror while it is frozen, and removes the archive once `send` has finished.
 * @param directory The mirror's directory.
 * @throws HekafsError HEKAFS_NO_SPACE if the archive might take the disk's reserve, which a brick needs;
 *   HEKAFS_PROGRAM_FAILED; the errors of `run` and `send`.
 */
export const exportMirror = async (
	store: MirrorStore,
	directory: string,
	send: (file: string) => Promise<void>,
	signal: AbortSignal,
): Promise<void> => {
	const {freeBytes} = classifySpace(await statfs(directory));
	if (freeBytes - store.bytes - store.files * MEMBER_OVERHEAD_BYTES < 2 * RESERVE_BYTES)
		throw new HekafsError('HEKAFS_NO_SPACE', 'no space for an archive of the mirror');
	await store.withStagedEntry('file', async archive => {
		const args = [
			'--create',
			'--format=pax',
			'--sparse',
			'-f',
			toPath(archive),
			'-C',
			`${directory}/${MIRROR_TREE_NAME}`,
			'.',
		];
		await store.whileFrozen(async () => runTar(args, signal));
		await send(toPath(archive));
	});
};

/**
 * Downloads and extracts an archive, and makes it the mirror's tree once it is complete and on disk. Like a mirror
 * from before a restart, it may be outdated until a full scan has compared it with the mount.
 * @returns The new mirror's metadata; undefined if no node offers an archive.
 * @throws HekafsError HEKAFS_PROGRAM_FAILED for a damaged archive or a full disk; HEKAFS_PEER_INVALID if it is no
 *   mirror of this filesystem; the errors of `download` and of the disk. The previous tree is then unchanged.
 */
export const importMirror = async (
	store: MirrorStore,
	request: SeedRequest,
	download: SeedDownload,
	signal: AbortSignal,
): Promise<MirrorMetadata | undefined> =>
	store.withStagedEntry('directory', async tree => {
		const isExtracted = await store.withStagedEntry('file', async archive => {
			if (!(await download(request, toPath(archive), signal))) return false;
			await runTar(
				['--extract', '--touch', '--no-same-owner', '-f', toPath(archive), '-C', toPath(tree)],
				signal,
			);
			return true;
		});
		if (!isExtracted) return undefined;
		const sent = await fetchTreeMetadata(toPath(tree));
		if (sent?.filesystem !== request.filesystem)
			throw new HekafsError('HEKAFS_PEER_INVALID', 'the archive is not a mirror of this filesystem');
		// The sender's clock may be ahead.
		const nowMs = Date.now();
		const metadata = {...sent, checkedMs: Math.min(sent.checkedMs, nowMs), updatedMs: nowMs, quiet: false};
		await writeMetadata(tree.fd, metadata);
		orThrow(await pooled.syncfs(tree.fd), 'syncfs');
		const top = await store.openTop();
		try {
			signal.throwIfAborted();
			await store.put(tree, top, '', MIRROR_TREE_NAME);
			await fsync(top);
		} finally {
			close(top);
		}
		return metadata;
	});
