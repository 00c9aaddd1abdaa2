/**
 * Decides whether this node uses IPv6. HekaFS follows glusterd, so that a node of an IPv4 pool opens no IPv6 port,
 * which its firewall might not cover.
 */
import {isIPv4} from 'node:net';
import {readFileOrEmpty} from '../system/posix/process-status.ts';

/** GlusterFS' `transport.address-family`. With `inet6`, a node uses IPv4 as well. */
export type AddressFamily = 'inet' | 'inet6';

export const GLUSTERD_VOLFILE = '/etc/glusterfs/glusterd.vol';

/**
 * Returns the family that glusterd.vol sets; `inet` if the file is unreadable or the kernel has IPv6 disabled.
 * @param listenHost The host of `--listen`. An IPv4 address there restricts the node to IPv4.
 * @param read Returns a file's text, or an empty string.
 */
export const readAddressFamily = (
	listenHost = '',
	read: (file: string) => string = readFileOrEmpty,
): AddressFamily =>
	!isIPv4(listenHost) &&
	/^\s*option\s+transport\.address-family\s+"?inet6\b/im.test(read(GLUSTERD_VOLFILE)) &&
	read('/proc/net/if_inet6') !== ''
		? 'inet6'
		: 'inet';

/**
 * Returns the loopback address at which the local brick accepts connections. GlusterFS leaves IPV6_V6ONLY at the
 * system's default (ipv6(7)), so an `inet6` brick may refuse IPv4.
 */
export const findBrickLoopback = (family: AddressFamily): string =>
	family === 'inet6' && readFileOrEmpty('/proc/sys/net/ipv6/bindv6only').trim() === '1' ? '::1' : '127.0.0.1';
