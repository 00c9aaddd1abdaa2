/**
 * The TCP sockets of this network namespace, the processes that own them, and a way to end another process's connection.
 * @see proc_net(5)
 */
import {readdirSync, readlinkSync} from 'node:fs';
import {SocketAddress} from 'node:net';
import {type Errno, isErrno, ignoreSystemError} from './errno.ts';
import {close, pidfdOpen, pidfdGetfd} from './files.ts';
import {bind} from './libc.ts';
import {readFileOrEmpty} from './process-status.ts';

export interface TcpSocket {
	/** `ADDRESS:PORT` in the kernel's hexadecimal form, such as `0100007F:5E24`. An IPv4 connection has that form on an IPv6 socket too. */
	readonly local: string;
	readonly remote: string;
	readonly state: 'established' | 'connecting' | 'listening' | 'other';
	/** The user that created the socket. */
	readonly uid: number;
	/** 0 for a connection that has not been accepted yet. */
	readonly inode: number;
}

/** The numbers are from the kernel's net/tcp_states.h. */
const STATES: Readonly<Partial<Record<number, TcpSocket['state']>>> = {
	1: 'established',
	2: 'connecting',
	10: 'listening',
};

/** The prefix `::ffff:` and the address `::1`, as a little-endian kernel prints them. */
const MAPPED_PREFIX = /^0{16}FFFF0000/;
const IPV6_LOOPBACK = /^0{24}01000000:/;

/** Whether `TcpSocket.local` or `TcpSocket.remote` is an IPv4 endpoint. */
export const isIpv4Endpoint = (endpoint: string): boolean => endpoint.indexOf(':') === 8;

/** Whether `TcpSocket.local` or `TcpSocket.remote` is in 127.0.0.0/8 or at `::1`. */
export const isLoopbackEndpoint = (endpoint: string): boolean =>
	isIpv4Endpoint(endpoint) ? endpoint.includes('7F:') : IPV6_LOOPBACK.test(endpoint);

/** Lists all IPv4 and IPv6 sockets in the network namespace of a process; none if the process is gone. */
export const listTcpSockets = (pid: number | 'self' = 'self'): readonly TcpSocket[] =>
	['tcp', 'tcp6']
		.flatMap(name => readFileOrEmpty(`/proc/${pid}/net/${name}`).trim().split('\n').slice(1))
		.map(line => {
			const [, local = '', remote = '', state = '', , , , uid, , inode] = line.trim().split(/\s+/);
			return {
				local: local.replace(MAPPED_PREFIX, ''),
				remote: remote.replace(MAPPED_PREFIX, ''),
				state: STATES[Number.parseInt(state, 16)] ?? 'other',
				uid: Number(uid),
				inode: Number(inode),
			};
		});

/** Extracts the port from `TcpSocket.local` or `TcpSocket.remote`. */
export const parseEndpointPort = (endpoint: string): number => Number.parseInt(endpoint.slice(-4), 16);

/** Extracts the IP address from `TcpSocket.local` or `TcpSocket.remote`, in the notation of inet_ntop(3). */
export const parseEndpointAddress = (endpoint: string): string => {
	const bytes = Buffer.from(endpoint.slice(0, -5), 'hex').swap32();
	if (isIpv4Endpoint(endpoint)) return bytes.join('.');
	return new SocketAddress({address: bytes.toString('hex').match(/.{4}/g)!.join(':'), family: 'ipv6'})
		.address;
};

/** Maps the inode of each socket of a process to its descriptor. Returns undefined if the process is gone. */
export const listSocketDescriptors = (pid: number): ReadonlyMap<number, number> | undefined => {
	const directory = `/proc/${pid}/fd`;
	const names = ignoreSystemError(() => readdirSync(directory));
	if (names === undefined) return undefined;
	const descriptors = new Map<number, number>();
	for (const name of names) {
		// The descriptor may have been closed meanwhile.
		const target = ignoreSystemError(() => readlinkSync(`${directory}/${name}`)) ?? '';
		const inode = /^socket:\[(\d+)\]$/.exec(target)?.[1];
		if (inode !== undefined) descriptors.set(Number(inode), Number(name));
	}
	return descriptors;
};

export interface TcpListener {
	readonly uid: number;
	/** Undefined if the process is not visible, as in another PID namespace. */
	readonly pid: number | undefined;
	/** The name of the process, with unusual characters replaced; empty without `pid`. */
	readonly command: string;
	/** For messages, such as `python3 (process 812, uid 1000)`. */
	readonly description: string;
}

/** Finds the process of each listening socket on a port. Reads the descriptors of all processes, so it is slow. */
export const findListeners = (port: number): readonly TcpListener[] =>
	listTcpSockets()
		.filter(({state, local}) => state === 'listening' && parseEndpointPort(local) === port)
		.map(({uid, inode}) => {
			const pid = readdirSync('/proc')
				.map(Number)
				.find(each => each > 0 && listSocketDescriptors(each)?.has(inode));
			if (pid === undefined) return {uid, pid, command: '', description: `a process of uid ${uid}`};
			// A user can give a process any name.
			const command = readFileOrEmpty(`/proc/${pid}/comm`)
				.trim()
				.replaceAll(/[^\w.:+-]/g, '?');
			return {uid, pid, command, description: `${command} (process ${pid}, uid ${uid})`};
		});

/**
 * Describes the listener on a port for an error message, as `python3 (process 812, uid 1000)` or `another process`.
 */
export const describeListener = (port: number): string =>
	findListeners(port)[0]?.description ?? 'another process';

const SHUT_RDWR = 2;
const sysShutdown = bind<(fd: number, how: number) => number>('int shutdown(int fd, int how)');
const sysGetsockopt = bind<
	(fd: number, level: number, name: number, value: Buffer, length: Uint32Array) => number
>('int getsockopt(int fd, int level, int name, void *value, uint32_t *length)');

/**
 * Runs `use` on a duplicate of another process's socket, unless the process no longer has it. Needs Linux 5.6 and
 * CAP_SYS_PTRACE.
 * @returns 0, or a negative errno from pidfd_open(2) or pidfd_getfd(2).
 */
const withSocket = (pid: number, inode: number, use: (fd: number) => void): 0 | Errno => {
	const remoteFd = listSocketDescriptors(pid)?.get(inode);
	if (remoteFd === undefined) return 0;
	const pidfd = pidfdOpen(pid, 0);
	if (isErrno(pidfd)) return pidfd;
	const fd = pidfdGetfd(pidfd, remoteFd, 0);
	close(pidfd);
	if (isErrno(fd)) return listSocketDescriptors(pid)?.has(inode) === true ? fd : 0;
	// The process may have reused the descriptor's number meanwhile.
	if (readlinkSync(`/proc/self/fd/${fd}`) === `socket:[${inode}]`) use(fd);
	close(fd);
	return 0;
};

/**
 * Shuts down a connection of another process, which sees it as a disconnect by the peer.
 * @returns As `withSocket`.
 */
export const shutDownSocket = (pid: number, inode: number): 0 | Errno =>
	withSocket(pid, inode, fd => sysShutdown(fd, SHUT_RDWR));

const IPPROTO_TCP = 6;
const TCP_INFO = 11;
/** The offset of `tcpi_data_segs_in` in `struct tcp_info` (linux/tcp.h). */
const DATA_SEGMENTS_IN_AT = 152;

/**
 * Reads the state of another process's connection, and whether it has received no data so far. Unlike `listTcpSockets`,
 * this does not make the kernel walk its whole table.
 * @returns The state `other` if the socket is gone, is no TCP socket, or cannot be duplicated (`withSocket`).
 * @see tcp(7)
 */
export const readTcpInfo = (
	pid: number,
	inode: number,
): Pick<TcpSocket, 'state'> & {readonly hasReceivedNothing: boolean} => {
	const info = Buffer.alloc(DATA_SEGMENTS_IN_AT + 4, 0xff);
	withSocket(pid, inode, fd => sysGetsockopt(fd, IPPROTO_TCP, TCP_INFO, info, Uint32Array.of(info.length)));
	return {
		state: STATES[info[0]!] ?? 'other',
		hasReceivedNothing: info.readUInt32LE(DATA_SEGMENTS_IN_AT) === 0,
	};
};
