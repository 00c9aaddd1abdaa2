/** Computes the CRC-32 of each regular file in a stream in the pax format, as GNU tar writes it (see pax(1)). Pure. */
import {crc32} from 'node:zlib';
import {assumeBytePath, type BytePath} from '../util/byte-path.ts';

const BLOCK = 512;

const readField = (header: Buffer, offset: number, length: number): string =>
	header.toString('latin1', offset, offset + length).split('\0', 1)[0]!;

/** Parses the `LENGTH KEY=VALUE\n` records of an extended header. */
const parseExtendedHeader = (text: string): ReadonlyMap<string, string> => {
	const fields = new Map<string, string>();
	for (let at = 0, length = 1; at < text.length && length > 0; at += length) {
		const [space, equals] = [text.indexOf(' ', at), text.indexOf('=', at)];
		length = Number(text.slice(at, space));
		fields.set(text.slice(space + 1, equals), text.slice(equals + 1, at + length - 1));
	}
	return fields;
};

/** Consumes an uncompressed archive in chunks of any size. */
export class MemberChecksums {
	/** By path, without the leading `./`. Further hard links to a file have no content, and no entry here. */
	readonly checksums = new Map<BytePath, number>();
	readonly #header = Buffer.alloc(BLOCK);
	#headerBytes = 0;
	/** The bytes of content and of padding that remain of the current member. */
	#contentBytes = 0;
	#paddingBytes = 0;
	#onContent: (bytes: Buffer) => void = () => undefined;
	/** The extended header that applies to the next member. */
	#extended = '';

	/** Consumes the next bytes of the archive. */
	update(chunk: Buffer): void {
		for (let at = 0; at < chunk.length;) {
			const take = (wanted: number): Buffer => chunk.subarray(at, (at = Math.min(chunk.length, at + wanted)));
			if (this.#contentBytes > 0) {
				const bytes = take(this.#contentBytes);
				this.#contentBytes -= bytes.length;
				this.#onContent(bytes);
			} else if (this.#paddingBytes > 0) this.#paddingBytes -= take(this.#paddingBytes).length;
			else {
				this.#headerBytes += take(BLOCK - this.#headerBytes).copy(this.#header, this.#headerBytes);
				if (this.#headerBytes === BLOCK) this.#beginMember();
			}
		}
	}

	#beginMember(): void {
		const fields = parseExtendedHeader(this.#extended);
		const type = readField(this.#header, 156, 1);
		const name = fields.get('path') ?? readField(this.#header, 0, 100);
		const path = assumeBytePath(name.replace(/^\.\//, ''));
		this.#headerBytes = 0;
		this.#extended = '';
		this.#contentBytes = Number(
			fields.get('size') ?? Number.parseInt(`0${readField(this.#header, 124, 12)}`, 8),
		);
		this.#paddingBytes = (BLOCK - (this.#contentBytes % BLOCK)) % BLOCK;
		if (type === '0') this.checksums.set(path, 0);
		this.#onContent = bytes => {
			if (type === 'x') this.#extended += bytes.toString('latin1');
			else if (type === '0') this.checksums.set(path, crc32(bytes, this.checksums.get(path)));
		};
	}
}
