/**
 * Encodes tar archives in the pax format (see pax(1)). The npm packages for this assume that names and extended
 * attributes are UTF-8, and GNU tar can only archive the attributes that a file really has. Pure.
 */
import {type Xattr} from '../../system/posix/xattr.ts';

/** The attributes of an archive member. Strings hold bytes, as `latin1`. */
export interface TarMember {
	readonly name: string;
	readonly type: keyof typeof TYPE_FLAGS;
	readonly mode: number;
	readonly uid: number;
	readonly gid: number;
	/** The number of content bytes that follow the header. */
	readonly size: number;
	/** In Unix time; may be negative. */
	readonly mtime: {readonly sec: bigint; readonly nsec: number};
	/** The target of a symbolic link, or the name of the earlier member of a hard link. */
	readonly target?: string;
	readonly xattrs?: readonly Xattr[];
}

const TYPE_FLAGS = {
	file: '0',
	hardlink: '1',
	symlink: '2',
	directory: '5',
	fifo: '6',
	extended: 'x',
} as const;
const BLOCK = 512;
const NAME_BYTES = 100;
const NS_PER_S = 1_000_000_000n;

/** Ends every archive. tar itself accepts an archive that is truncated between two members. */
export const END_OF_ARCHIVE = Buffer.alloc(2 * BLOCK);

/** Returns the zeros that follow `size` bytes of content. */
export const getPadding = (size: number): Buffer =>
	END_OF_ARCHIVE.subarray(0, (BLOCK - (size % BLOCK)) % BLOCK);

/** Whether a number fits into an octal field of this width, which ends with a NUL. */
const fitsField = (value: number, width: number): boolean => value >= 0 && value < 8 ** (width - 1);

/** Encodes a ustar header. Values that do not fit are cut off or zeroed; an extended header must override them. */
const encodeBlock = ({name, type, mode, uid, gid, size, mtime, target = ''}: TarMember): Buffer => {
	const block = Buffer.allocUnsafe(BLOCK).fill(0);
	const writeOctal = (value: number, offset: number, width: number): void =>
		void block.write((fitsField(value, width) ? value : 0).toString(8).padStart(width - 1, '0'), offset);
	block.write(name, 0, NAME_BYTES, 'latin1');
	writeOctal(mode, 100, 8);
	writeOctal(uid, 108, 8);
	writeOctal(gid, 116, 8);
	writeOctal(size, 124, 12);
	writeOctal(Number(mtime.sec), 136, 12);
	block.write(TYPE_FLAGS[type], 156);
	block.write(target, 157, NAME_BYTES, 'latin1');
	block.write('ustar\x0000', 257, 'latin1');
	// The checksum is computed with its own field filled with spaces.
	block.fill(' ', 148, 156);
	let checksum = 0;
	for (let at = 0; at < BLOCK; at++) checksum += block[at]!;
	block[154] = 0;
	writeOctal(checksum, 148, 7);
	return block;
};

/** Encodes `LENGTH KEY=VALUE\n`, where LENGTH includes its own digits. */
const encodeRecord = (key: string, value: string): string => {
	const rest = ` ${key}=${value}\n`;
	return `${rest.length + String(rest.length + String(rest.length).length).length}${rest}`;
};

const formatTime = ({sec, nsec}: TarMember['mtime']): string => {
	const ns = sec * NS_PER_S + BigInt(nsec);
	const magnitude = ns < 0n ? -ns : ns;
	return `${ns < 0n ? '-' : ''}${magnitude / NS_PER_S}.${String(magnitude % NS_PER_S).padStart(9, '0')}`;
};

/** GNU tar escapes these two characters in the name of an extended attribute. */
const toXattrKey = ({name}: Xattr): string =>
	`SCHILY.xattr.${name.toString('latin1').replaceAll('%', '%25').replaceAll('=', '%3D')}`;

const encodeRecords = ({name, uid, gid, size, mtime, target = '', xattrs = []}: TarMember): string =>
	[
		name.length > NAME_BYTES ? encodeRecord('path', name) : '',
		target.length > NAME_BYTES ? encodeRecord('linkpath', target) : '',
		fitsField(uid, 8) ? '' : encodeRecord('uid', String(uid)),
		fitsField(gid, 8) ? '' : encodeRecord('gid', String(gid)),
		fitsField(size, 12) ? '' : encodeRecord('size', String(size)),
		mtime.nsec === 0 && fitsField(Number(mtime.sec), 12) ? '' : encodeRecord('mtime', formatTime(mtime)),
		...xattrs.map(xattr => encodeRecord(toXattrKey(xattr), xattr.value.toString('latin1'))),
	].join('');

/** Encodes a member's header, preceded by an extended header if ustar cannot hold its attributes. */
export const encodeHeader = (member: TarMember): readonly Buffer[] => {
	const records = Buffer.from(encodeRecords(member), 'latin1');
	if (records.length === 0) return [encodeBlock(member)];
	const {length: size} = records;
	const {uid, gid, mtime} = member;
	const extended = encodeBlock({name: './PaxHeader', type: 'extended', mode: 0o600, uid, gid, size, mtime});
	return [extended, records, getPadding(size), encodeBlock(member)];
};

export interface TarEntry {
	/** A relative path. */
	readonly name: string;
	readonly data: Buffer;
}

/**
 * Builds a small archive in memory, whose files are owned by root and have mode 0600.
 * @param mtimeSeconds The modification time of all files, in Unix time.
 */
export const buildTar = (entries: readonly TarEntry[], mtimeSeconds: number): Buffer => {
	const mtime = {sec: BigInt(Math.floor(mtimeSeconds)), nsec: 0};
	const common = {type: 'file', mode: 0o600, uid: 0, gid: 0, mtime} as const;
	return Buffer.concat([
		...entries.flatMap(({name, data}) => [
			...encodeHeader({...common, name: Buffer.from(name).toString('latin1'), size: data.length}),
			data,
			getPadding(data.length),
		]),
		END_OF_ARCHIVE,
	]);
};
