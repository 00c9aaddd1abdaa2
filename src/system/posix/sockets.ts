/** Unix datagram sockets, which Node.js lacks. */
import {Errno, isErrno} from './errno.ts';
import {close} from './files.ts';
import {bind, checked, cstring, type CString} from './libc.ts';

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
const encodeAddress = (socket: string): Buffer | undefined => {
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
	const address = encodeAddress(socket);
	if (address === undefined) return Errno.EINVAL;
	const fd = checked(sysSocket(AF_UNIX, SOCK_DGRAM | SOCK_CLOEXEC, 0));
	if (isErrno(fd)) return fd;
	const data = cstring(text);
	const sent = checked(
		sysSendto(fd, data, data.length, MSG_DONTWAIT | MSG_NOSIGNAL, address, address.length),
	);
	close(fd);
	return sent;
};
