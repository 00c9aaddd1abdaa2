/** Reaches a member through the HTTP proxy that the environment names. TLS runs inside the tunnel, so keys stay pinned. */
import {STATUS_CODES} from 'node:http';
import {Agent} from 'node:https';
import {BlockList, isIP, type Socket} from 'node:net';
import {type ConnectionOptions, TLSSocket} from 'node:tls';
import {HekafsError} from '../system/errors.ts';

/** A member's address, with the options of the handshake. */
export type DialTarget = ConnectionOptions & {readonly host: string; readonly port: number};

/** The form of `NO_PROXY`'s entries: a name or an address, with an optional prefix length or port. */
const ENTRY =
	/^(?:\[(?<bracketed>.+)\]|(?<plain>[^:/]+|[^/]*:[^/]*:[^/]*))(?:\/(?<bits>\d+)|:(?<port>\d+))?$/;

const matchesEntry = ({host, port}: DialTarget, entry: string): boolean => {
	const {bracketed, plain, bits, port: onlyPort} = ENTRY.exec(entry)?.groups ?? {};
	const name = bracketed ?? plain;
	if (name === undefined || Number(onlyPort ?? port) !== port) return false;
	if (name === '*') return true;
	const version = isIP(host);
	if (version !== isIP(name)) return false;
	const normalize = (text: string): string => `.${text.toLowerCase().replaceAll(/^\*?\.|\.$/g, '')}`;
	if (version === 0) return normalize(host).endsWith(normalize(name));
	const [family, maxBits] = version === 4 ? (['ipv4', 32] as const) : (['ipv6', 128] as const);
	const subnet = new BlockList();
	subnet.addSubnet(name, Math.min(Number(bits ?? maxBits), maxBits), family);
	return subnet.check(host, family);
};

/**
 * Whether `NO_PROXY` exempts a member. As for curl, a name includes its subdomains, and a subnet matches only addresses.
 * Node.js' own rules have neither, so they would send members to a proxy that other programs bypass.
 */
export const bypassesProxy = (target: DialTarget, noProxy: string): boolean =>
	noProxy.split(/[\s,]+/).some(entry => matchesEntry(target, entry));

/**
 * Parses the value of `HTTPS_PROXY`. As for curl, the default scheme is `http`.
 * @throws HekafsError HEKAFS_USAGE, which does not quote the value, since that may have a password.
 */
export const parseProxy = (text: string): URL => {
	const url = URL.parse(text.includes('://') ? text : `http://${text.trim()}`);
	// An unescaped `/`, `?` or `#` in a password would make a part of the credentials pass for the host.
	const isValid =
		url !== null &&
		/^https?:$/.test(url.protocol) &&
		!`${url.pathname}${url.search}${url.hash}`.includes('@') &&
		isDecodable(`${url.username}:${url.password}`);
	if (isValid) return url;
	throw new HekafsError('HEKAFS_USAGE', 'HTTPS_PROXY or https_proxy is not the URL of an HTTP proxy', {
		remedy:
			'Use http://[USER:PASSWORD@]HOST:PORT, with special characters percent-encoded, or list the members in NO_PROXY.',
	});
};

const isDecodable = (text: string): boolean => {
	try {
		decodeURIComponent(text);
		return true;
	} catch (error) {
		if (error instanceof URIError) return false;
		throw error;
	}
};

/** Node.js quotes the proxy's status line, which could repeat the credentials. */
const explainFailure = (error: Error & {statusCode?: number}): Error => {
	const {statusCode} = error;
	if (statusCode === undefined) return error;
	if (Number.isNaN(statusCode)) return new Error('it is not an HTTP proxy');
	const status = `${statusCode} ${STATUS_CODES[statusCode] ?? ''}`.trim();
	const advice =
		statusCode === 407
			? 'check the user and password in HTTPS_PROXY'
			: 'it must allow CONNECT to this port, or NO_PROXY must list the member';
	return new Error(`it has responded with ${status} (${advice})`);
};

/**
 * Starts a TLS connection through a proxy.
 * @returns The socket to the proxy, and the connection to the target once its handshake is complete.
 */
export const openTunnel = (proxy: URL, target: DialTarget): {socket: Socket; secured: Promise<TLSSocket>} => {
	const {promise: secured, resolve, reject} = Promise.withResolvers<TLSSocket>();
	const agent = new Agent({proxyEnv: {HTTPS_PROXY: proxy.href}});
	// Cast: an HTTPS agent returns its socket to the proxy.
	const socket = agent.createConnection(target, (error, tunnel) => {
		if (error === null && tunnel instanceof TLSSocket) resolve(tunnel);
		else reject(explainFailure(error!));
	}) as Socket;
	return {socket, secured};
};
