/**
 * The commands that the replay process (replay-process.ts) sends to the overlay before each event. A command is
 * encoded as a name to look up in the root directory. It therefore arrives in order, at the same mount as the replayed
 * operation, and raises no event.
 */
import {crc32} from 'node:zlib';

/**
 * How the overlay answers the replay process's lookups from now on.
 * - `see`: normally.
 * - `appear`: the name does not exist.
 * - `vanish`: the name resolves to the removed file.
 * - `place`: normally, and the result is remembered for `move`.
 * - `move`: the old name resolves to the file that `place` found; the new name to the replaced file, or it does not
 *   exist.
 */
export const REPLAY_MODES = ['see', 'appear', 'vanish', 'place', 'move'] as const;
export type ReplayMode = (typeof REPLAY_MODES)[number];

export interface ReplayCommand {
	readonly kind: ReplayMode;
	readonly isDirectory: boolean;
	/** For `vanish`: the inode number of the removed file, as 16 hexadecimal digits; all zeros if unknown. */
	readonly ino: string;
	/** For `move`: `hashDentryName` of the old name. */
	readonly from: number;
}

export const NO_INO = '0'.repeat(16);
const COMMAND_PATTERN = /^echo:([a-z]+):([df]):([0-9a-f]{16}):([0-9]+)$/;

/** Encodes a command as the name to look up. */
export const encodeReplayCommand = ({kind, isDirectory, ino, from}: ReplayCommand): string =>
	`echo:${kind}:${isDirectory ? 'd' : 'f'}:${ino}:${from}`;

/** Decodes a looked-up name. Returns undefined if it is not a command. */
export const decodeReplayCommand = (name: Buffer): ReplayCommand | undefined => {
	const [, mode, type, ino, from] = COMMAND_PATTERN.exec(name.toString('latin1')) ?? [];
	const kind = REPLAY_MODES.find(each => each === mode);
	if (kind === undefined || ino === undefined) return undefined;
	return {kind, isDirectory: type === 'd', ino, from: Number(from)};
};

/**
 * Hashes a directory entry, to distinguish the two names of a rename.
 * @param directory The inode number of the parent directory.
 */
export const hashDentryName = (directory: bigint, name: Uint8Array): number =>
	crc32(name, crc32(`${directory}/`));
