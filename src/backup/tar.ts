/**
 * Builds a small tar archive in memory, in the ustar format of POSIX.1-1988 (see pax(1)). The npm packages for this
 * are stream-based and larger than this file. Pure.
 */

export interface TarEntry {
	/** A relative path of at most 100 bytes, or one that splits at a slash into at most 155 and 100 bytes. */
	readonly name: string;
	readonly data: Buffer;
}

const BLOCK = 512;
const NAME_BYTES = 100;
const PREFIX_BYTES = 155;

const octal = (value: number, length: number): string => `${value.toString(8).padStart(length - 1, '0')}\0`;

/** Splits a long name into ustar's `prefix` and `name` fields, which readers join with a slash. */
const splitName = (name: string): {readonly prefix: string; readonly rest: string} => {
	const slashes = [...name.matchAll(/\//g)].map(({index}) => index);
	const fields = [
		{prefix: '', rest: name},
		...slashes.map(at => ({prefix: name.slice(0, at), rest: name.slice(at + 1)})),
	].find(
		({prefix, rest}) => Buffer.byteLength(rest) <= NAME_BYTES && Buffer.byteLength(prefix) <= PREFIX_BYTES,
	);
	if (fields === undefined) throw new RangeError(`name too long for a ustar header: ${name}`);
	return fields;
};

const buildHeader = ({name, data}: TarEntry, mtimeSeconds: number): Buffer => {
	const {prefix, rest} = splitName(name);
	const block = Buffer.alloc(BLOCK);
	block.write(rest, 0);
	block.write(prefix, 345);
	block.write(octal(0o600, 8), 100);
	block.write(octal(0, 8), 108);
	block.write(octal(0, 8), 116);
	block.write(octal(data.length, 12), 124);
	block.write(octal(mtimeSeconds, 12), 136);
	// The checksum is computed with its own field filled with spaces.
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

/**
 * Builds an archive whose files are owned by root and have mode 0600.
 * @param mtimeSeconds The modification time of all files, in Unix time.
 * @throws RangeError if a name is too long.
 */
export const buildTar = (entries: readonly TarEntry[], mtimeSeconds: number): Buffer =>
	Buffer.concat([
		...entries.flatMap(entry => [
			buildHeader(entry, mtimeSeconds),
			entry.data,
			Buffer.alloc((BLOCK - (entry.data.length % BLOCK)) % BLOCK),
		]),
		Buffer.alloc(2 * BLOCK),
	]);
