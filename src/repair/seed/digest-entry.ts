/** Reads one entry of a brick with everything that GlusterFS stores in it. Every call blocks. */
import {createHash} from 'node:crypto';
import {closeSync, openSync, readSync} from 'node:fs';
import {toScannedFile} from '../../store/backup/scan.ts';
import {type TarMember} from '../../store/backup/tar.ts';
import {orThrow} from '../../system/backing/files.ts';
import {procFdPath} from '../../system/posix/blocking.ts';
import {O} from '../../system/posix/files.ts';
import {cstring, EMPTY_PATH} from '../../system/posix/libc.ts';
import {readlinkat} from '../../system/posix/names.ts';
import {S_IFIFO, getFileType} from '../../system/posix/statx.ts';
import {type Xattr} from '../../system/posix/xattr.ts';
import {type BrickEntry, listXattrs, readXattr} from '../../gluster/brick-entry.ts';

const CHUNK_BYTES = 1 << 18;
/** For the target of a symbolic link: PATH_MAX bytes. */
const scratch = Buffer.alloc(4096);

/** Lists the extended attributes that are copied, sorted. An SELinux label belongs to the machine, not to the file. */
export const listCopiedXattrs = (entry: BrickEntry): readonly Buffer[] =>
	listXattrs(entry)
		.split('\0')
		.filter(name => name !== '' && name !== 'security.selinux')
		.sort()
		.map(name => cstring(Buffer.from(name, 'latin1')));

const readXattrs = (entry: BrickEntry): readonly Xattr[] =>
	listCopiedXattrs(entry).flatMap(name => {
		const value = readXattr(entry, name);
		return value === undefined ? [] : {name, value: Buffer.from(value)};
	});

/** Pads a file that has shrunk meanwhile with zeros. */
const readContent = (fd: number, size: number, use: (chunk: Buffer) => void): void => {
	const opened = openSync(procFdPath(fd), O.RDONLY);
	try {
		for (let offset = 0; offset < size;) {
			const buffer = Buffer.alloc(Math.min(size - offset, CHUNK_BYTES));
			const chunk = buffer.subarray(0, readSync(opened, buffer, 0, buffer.length, offset) || buffer.length);
			offset += chunk.length;
			use(chunk);
		}
	} finally {
		closeSync(opened);
	}
};

/** Receives an entry while it is read: first its attributes, then exactly `size` bytes of content. */
export interface EntrySink {
	readonly onAttributes: (member: Omit<TarMember, 'name'>) => void;
	readonly onContent: (chunk: Buffer) => void;
}

/**
 * Reads an entry.
 * @returns The SHA-256 of its type, mode, owner, extended attributes, and content or link target.
 * @throws Error for a socket or a device; the system error.
 */
export const digestEntry = (entry: BrickEntry, sink?: EntrySink): string => {
	const {fd, attributes} = entry;
	const {kind, mode, uid, gid, mtime, size: fileSize} = toScannedFile(attributes);
	if (kind === 'other' && getFileType(attributes) !== S_IFIFO)
		throw new Error('the filesystem contains a socket or a device');
	const type = kind === 'other' ? 'fifo' : kind;
	const size = type === 'file' ? fileSize : 0;
	const target =
		type === 'symlink'
			? scratch.toString('latin1', 0, orThrow(readlinkat(fd, EMPTY_PATH, scratch), 'readlink'))
			: '';
	const xattrs = readXattrs(entry);
	sink?.onAttributes({type, mode, uid, gid, size, mtime, target, xattrs});
	const pairs = xattrs.map(({name, value}) => [name.toString('latin1'), value.toString('latin1')]);
	const hash = createHash('sha256').update(JSON.stringify([type, mode, uid, gid, size, target, pairs]));
	if (size > 0)
		readContent(fd, size, chunk => {
			hash.update(chunk);
			sink?.onContent(chunk);
		});
	return hash.digest('base64');
};
