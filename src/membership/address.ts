/** Validates host addresses from untrusted input: only host names and IP addresses are accepted. */
import {isIPv4, isIPv6} from 'node:net';

/** RFC 1035 limit; labels of 1 to 63 letters, digits, hyphens and (as glusterd allows) underscores. */
const MAX_NAME_LENGTH = 253;
const LABEL = /^[A-Za-z0-9_](?:[A-Za-z0-9_-]{0,61}[A-Za-z0-9_])?$/;
const ONLY_DIGITS_AND_DOTS = /^[0-9.]+$/;

/** Whether the text is a host name, an IPv4 or an IPv6 address (without brackets, without zone). */
export const isAddress = (text: string): boolean => {
	if (isIPv4(text)) return true;
	if (isIPv6(text)) return !text.includes('%');
	if (text.length === 0 || text.length > MAX_NAME_LENGTH || ONLY_DIGITS_AND_DOTS.test(text)) return false;
	return text.split('.').every(label => LABEL.test(label));
};

/** Whether the value is a TCP port number (1 to 65535). */
export const isPort = (value: number): boolean => Number.isInteger(value) && value >= 1 && value <= 65_535;

/** Formats `host:port` as in a URL, with brackets around an IPv6 address. */
export const formatHostPort = (address: string, port: number): string =>
	isIPv6(address) ? `[${address}]:${port}` : `${address}:${port}`;

/**
 * Returns the one spelling of an IPv6 address that HekaFS uses; any other text is unchanged. This is the form of RFC
 * 5952, except where GlusterFS' `valid_ipv6_address` rejects it: `fd00::` becomes `fd00::0`, and `::ffff:10.0.0.1`
 * becomes `10.0.0.1`.
 */
export const normalizeAddress = (text: string): string => {
	if (!isIPv6(text) || !isAddress(text)) return text;
	const ip = new URL(`http://[${text}]`).hostname.slice(1, -1);
	const mapped = /^::ffff:(\w+):(\w+)$/.exec(ip)?.slice(1);
	if (mapped === undefined) return ip.replace(/::$/, '::0');
	return Buffer.from(mapped.map(group => group.padStart(4, '0')).join(''), 'hex').join('.');
};

/** Whether an address is loopback, a wildcard or IPv6 link-local, so that other nodes cannot use it. */
export const isLocalOnly = (address: string): boolean =>
	/^((127|0)\.[\d.]+|::[01]|fe[89ab][\da-f]:.*|localhost)$/i.test(normalizeAddress(address));

/** Returns the IPv4 addresses among a name's IP addresses, or all of them if there is none. */
export const preferIpv4 = (ips: readonly string[]): readonly string[] =>
	ips.some(ip => isIPv4(ip)) ? ips.filter(ip => isIPv4(ip)) : ips;
