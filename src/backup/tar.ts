/**
 * Writes a tar archive of small files in memory, in the ustar format of POSIX.1-1988 (pax(1)), which every tar reads. Pure. Existing
 * packages write streams, and are larger than this file.
 */

export interface TarEntry {
	/** Relative. At most 100 bytes, or more if the last 100 begin behind a slash and at most 155 are before that. */
	readonly name: string;
	readonly data: Buffer;
}

const BLOCK = 512;
const NAME_BYTES = 100;
const PREFIX_BYTES = 155;

const octal = (value: number, length: number): string => `${value.toString(8).padStart(length - 1, '0')}\0`;

/** A long name lies in two fields, between which readers put a slash. */
const fieldsOf = (name: string): {readonly prefix: string; readonly rest: string} => {
	const slashes = [...name.matchAll(/\//g)].map(({index}) => index);
	const found = [
		{prefix: '', rest: name},
		...slashes.map(at => ({prefix: name.slice(0, at), rest: name.slice(at + 1)})),
	].find(
		({prefix, rest}) => Buffer.byteLength(rest) <= NAME_BYTES && Buffer.byteLength(prefix) <= PREFIX_BYTES,
	);
	if (found === undefined) throw new RangeError(`a name that is too long: ${name}`);
	return found;
};

const header = ({name, data}: TarEntry, seconds: number): Buffer => {
	const {prefix, rest} = fieldsOf(name);
	const block = Buffer.alloc(BLOCK);
	block.write(rest, 0);
	block.write(prefix, 345);
	block.write(octal(0o600, 8), 100);
	block.write(octal(0, 8), 108);
	block.write(octal(0, 8), 116);
	block.write(octal(data.length, 12), 124);
	block.write(octal(seconds, 12), 136);
	// The sum counts its own field as blanks.
	block.write(' '.repeat(8), 148);
	block.write('0', 156);
	block.write('ustar\x0000', 257, 'latin1');
	block.write('root', 265);
	block.write('root', 297);
	block.write(
		`${octal(
			block.reduce((sum, byte) => sum + byte, 0),
			7,
		)} `,
		148,
	);
	return block;
};

/** @param seconds since 1970, of all files. @throws RangeError for a name that is too long */
export const tar = (entries: readonly TarEntry[], seconds: number): Buffer =>
	Buffer.concat([
		...entries.flatMap(entry => [
			header(entry, seconds),
			entry.data,
			Buffer.alloc((BLOCK - (entry.data.length % BLOCK)) % BLOCK),
		]),
		Buffer.alloc(2 * BLOCK),
	]);
