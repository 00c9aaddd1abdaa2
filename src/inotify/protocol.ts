/**
 * Words that the process which repeats other nodes' changes (replay-process.ts) sends to the overlay before each change. It looks up a name of this
 * form in the root directory: so the word arrives in order, at the mount in which the change is repeated, and causes no event.
 */
import {crc32} from 'node:zlib';

/**
 * How the overlay answers lookups from now on.
 * - `see`: truly.
 * - `fresh`: truly, after invalidating all that this node has cached.
 * - `appear`: the name is absent.
 * - `vanish`: the name leads to the removed file.
 * - `place`: truly, and the kernel must ask again.
 * - `move`: the former name leads to the file that `place` has found; the new one to the file that was replaced, or it is absent.
 */
export const ECHO_KINDS = ['see', 'fresh', 'appear', 'vanish', 'place', 'move'] as const;
export type EchoKind = (typeof ECHO_KINDS)[number];

export interface EchoWord {
	readonly kind: EchoKind;
	readonly isDirectory: boolean;
	/** `vanish`: inode number of the removed file, 16 hexadecimal digits; zeros: unknown. */
	readonly ino: string;
	/** `move`: `echoNameHash` of the former name. */
	readonly from: number;
}

export const NO_INO = '0'.repeat(16);
const FORM = /^echo:([a-z]+):([df]):([0-9a-f]{16}):([0-9]+)$/;

export const encodeEcho = ({kind, isDirectory, ino, from}: EchoWord): string =>
	`echo:${kind}:${isDirectory ? 'd' : 'f'}:${ino}:${from}`;

/** @returns undefined for any other name */
export const decodeEcho = (name: Buffer): EchoWord | undefined => {
	const [, word, type, ino, from] = FORM.exec(name.toString('latin1')) ?? [];
	const kind = ECHO_KINDS.find(each => each === word);
	if (kind === undefined || ino === undefined) return undefined;
	return {kind, isDirectory: type === 'd', ino, from: Number(from)};
};

/** Tells the two names of a rename apart. @param directory inode number of the name's directory */
export const echoNameHash = (directory: bigint, name: Uint8Array): number =>
	crc32(name, crc32(`${directory}/`));
