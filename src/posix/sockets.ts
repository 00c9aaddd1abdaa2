/** Unix sockets that Node lacks: datagrams, and sockets that keep a file open without a descriptor. */
import {ERRNO} from './errno.ts';
import {close} from './files.ts';
import {bind, checked, cstring, type CString, nativeMemory} from './libc.ts';

/** linux/socket.h and linux/net.h; the same on x86_64 and aarch64. */
const AF_UNIX = 1;
const SOCK_CLOEXEC = 0o2000000;

const sysSocket = bind<(domain: number, type: number, protocol: number) => number>(
	'int socket(int domain, int type, int protocol)',
);
const sysSendto = bind<
	(fd: number, data: CString, size: number, flags: number, to: Buffer, toSize: number) => number
>(
	'long sendto(int fd, const void *data, unsigned long size, int flags, const void *to, unsigned int toSize)',
);

const SOCK_DGRAM = 2;
const MSG_DONTWAIT = 0x40;
const MSG_NOSIGNAL = 0x4000;
/** struct sockaddr_un: family u16 @0, path @2, 108 bytes with its NUL. */
const PATH_OFFSET = 2;
const MAX_PATH_BYTES = 107;

/** Encodes a path, or `@name` in the abstract namespace, as a sockaddr_un. Returns undefined if it does not fit. */
const addressOf = (socket: string): Buffer | undefined => {
	const name = Buffer.from(socket);
	if (name.length === 0 || name.length > MAX_PATH_BYTES) return undefined;
	const abstract = socket.startsWith('@');
	// A path is NUL-terminated. An abstract name is not, because every byte of it counts.
	const address = Buffer.alloc(PATH_OFFSET + name.length + (abstract ? 0 : 1));
	address.writeUInt16LE(AF_UNIX, 0);
	name.copy(address, PATH_OFFSET);
	if (abstract) address[PATH_OFFSET] = 0;
	return address;
};

/**
 * Sends one datagram without blocking.
 * @param socket The path of a Unix datagram socket, or `@name`.
 * @returns The number of bytes sent; -EAGAIN if the receiver is slow; -ECONNREFUSED or -ENOENT if there is none.
 */
export const sendDatagram = (socket: string, text: string): number => {
	const address = addressOf(socket);
	if (address === undefined) return -ERRNO.EINVAL;
	const fd = checked(sysSocket(AF_UNIX, SOCK_DGRAM | SOCK_CLOEXEC, 0));
	if (fd < 0) return fd;
	const data = cstring(text);
	const sent = checked(
		sysSendto(fd, data, data.length, MSG_DONTWAIT | MSG_NOSIGNAL, address, address.length),
	);
	close(fd);
	return sent;
};

const sysSocketpair = bind<(domain: number, type: number, protocol: number, pair: Buffer) => number>(
	'int socketpair(int domain, int type, int protocol, void *pair)',
);
const sysSendmsg = bind<(fd: number, message: Buffer, flags: number) => number>(
	'long sendmsg(int fd, const void *message, int flags)',
);
const sysRecvmsg = bind<(fd: number, message: Buffer, flags: number) => number>(
	'long recvmsg(int fd, void *message, int flags)',
);

const SOCK_SEQPACKET = 5;
const SOL_SOCKET = 1;
const SCM_RIGHTS = 1;
/** The file also stays in the socket, so nothing is lost when no descriptor is free. */
const MSG_PEEK = 2;
const MSG_CMSG_CLOEXEC = 0x40000000;

/** struct msghdr on 64 bits: name @0, its length @8, iov @16, their number @24, control @32, its length @40, flags @48. */
const HEADER_SIZE = 56;
const IOV = 16;
const IOV_COUNT = 24;
const CONTROL = 32;
const CONTROL_LENGTH = 40;
/** struct iovec: address @0, length @8; it leads to the one byte that goes along. */
const VECTOR_AT = HEADER_SIZE;
const BYTE_AT = VECTOR_AT + 16;
/** struct cmsghdr: length @0, level @8, type @12; the descriptor behind it. Its length with padding is that of the buffer. */
const RIGHTS_AT = BYTE_AT + 8;
const DESCRIPTOR_AT = RIGHTS_AT + 16;
const RIGHTS_LENGTH = 20n;
const RIGHTS_SPACE = 24n;

const {memory, address} = nativeMemory(DESCRIPTOR_AT + 8);
const pair = Buffer.alloc(8);

/** A message with one descriptor. */
const message = (fd: number): Buffer => {
	memory.fill(0);
	memory.writeBigUInt64LE(address + BigInt(VECTOR_AT), IOV);
	memory.writeBigUInt64LE(1n, IOV_COUNT);
	memory.writeBigUInt64LE(address + BigInt(BYTE_AT), VECTOR_AT);
	memory.writeBigUInt64LE(1n, VECTOR_AT + 8);
	memory.writeBigUInt64LE(address + BigInt(RIGHTS_AT), CONTROL);
	memory.writeBigUInt64LE(RIGHTS_SPACE, CONTROL_LENGTH);
	memory.writeBigUInt64LE(RIGHTS_LENGTH, RIGHTS_AT);
	memory.writeInt32LE(SOL_SOCKET, RIGHTS_AT + 8);
	memory.writeInt32LE(SCM_RIGHTS, RIGHTS_AT + 12);
	memory.writeInt32LE(fd, DESCRIPTOR_AT);
	return memory;
};

/**
 * Keeps an open file in a Unix socket. Each close(2) of a descriptor makes the filesystem flush the file, for which a FUSE filesystem gets
 * a request (`filp_close` in fs/open.c). A file that leaves a socket is only released.
 * @param fd stays open
 * @returns a socket that keeps the file open, too, until it is closed; or a negative errno
 */
export const park = (fd: number): number => {
	const made = checked(sysSocketpair(AF_UNIX, SOCK_SEQPACKET | SOCK_CLOEXEC, 0, pair));
	if (made < 0) return made;
	const [from, to] = [pair.readInt32LE(0), pair.readInt32LE(4)];
	const sent = checked(sysSendmsg(from, message(fd), 0));
	close(from);
	if (sent >= 0) return to;
	close(to);
	return sent;
};

/** @param socket of `park`; stays as it is. @returns a descriptor of the file, or a negative errno (EMFILE: there is no room) */
export const unpark = (socket: number): number => {
	const received = checked(sysRecvmsg(socket, message(-1), MSG_PEEK | MSG_CMSG_CLOEXEC));
	if (received < 0) return received;
	const fd = memory.readInt32LE(DESCRIPTOR_AT);
	return fd < 0 ? -ERRNO.EMFILE : fd;
};
