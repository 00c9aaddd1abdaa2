/**
 * Measures the network path to another node's hekafsd: packet loss, and whether full-size packets arrive. Uses TCP
 * only, because firewalls often drop or rate-limit ICMP.
 */
import {connect, isIPv6} from 'node:net';
import {run} from '../system/subprocess/command.ts';
import {realClock, sleep} from '../system/util/wait.ts';

/** The network path from this node to a member's hekafsd. */
export interface LinkMeasurement {
	/** The number of TCP handshakes that completed at the first attempt, and of those that did not. */
	readonly answered: number;
	readonly lost: number;
	/** This node's MTU on the path; null if unknown. `isDirect`: the path has no router. */
	readonly mtu: {readonly bytes: number; readonly device: string; readonly isDirect: boolean} | null;
	/** Whether small requests are answered, but none that fills a packet. */
	readonly dropsLargePackets: boolean;
}

const IP_OPTIONS = {timeoutMs: 3000};
/** The share of lost handshakes from which a link counts as lossy. A handshake has two packets that can be lost. */
const MAX_LOST_SHARE = 0.1;
const HANDSHAKES = 40;
const HANDSHAKE_INTERVAL_MS = 5;
/** Just below the 1 s after which a lost SYN is retransmitted (RFC 6298). The peer's kernel answers, whatever its load. */
const HANDSHAKE_TIMEOUT_MS = 900;
const REQUEST_TIMEOUT_MS = 3000;
/** Parallel requests of each size, so that one lost connection proves nothing. */
const REQUESTS = 3;
/** The IP header, and the TCP header with timestamps. */
const HEADER_BYTES = {ipv4: 20 + 32, ipv6: 40 + 32};
/** Above the usual jumbo frame; loopback has 65536. */
const MAX_PACKET_BYTES = 9216;

/**
 * Connects and, if there is a request, sends it and waits for the first byte of the response. Never rejects.
 * @returns `failed` for an error, which proves nothing about the path.
 */
const exchange = async (
	ip: string,
	port: number,
	timeoutMs: number,
	request?: string,
): Promise<'answered' | 'timed-out' | 'failed'> =>
	new Promise(resolve => {
		const socket = connect({host: ip, port});
		const done = (result: 'answered' | 'timed-out' | 'failed'): void => {
			cancelTimer();
			socket.destroy();
			resolve(result);
		};
		// The event loop may have stalled, so pending socket events are handled before the timeout.
		const cancelTimer = realClock.after(timeoutMs, () => setImmediate(done, 'timed-out'));
		socket.once('connect', () => (request === undefined ? done('answered') : socket.write(request)));
		socket.once('data', () => done('answered'));
		socket.on('error', () => done('failed'));
	});

/** Builds a request of `bytes` bytes, or the smallest possible one. hekafsd answers with a short error. */
const buildRequest = (bytes: number): string =>
	`${'HEAD /link-test HTTP/1.1\r\nPadding: '.padEnd(bytes - 4, 'x')}\r\n\r\n`;

/**
 * Returns the MTU towards an address. Never rejects.
 * @returns Null if it is unknown. `isDirect`: the address is on the same network, without a router in between.
 */
export const findMtu = async (ip: string): Promise<LinkMeasurement['mtu']> => {
	try {
		const {stdout} = await run('ip', ['-o', 'route', 'get', ip], IP_OPTIONS);
		const device = /\bdev (\S+)/.exec(stdout)?.[1];
		if (device === undefined) return null;
		const link = await run('ip', ['-o', 'link', 'show', 'dev', device], IP_OPTIONS);
		// A route has its own MTU if the admin or path MTU discovery has set one.
		const bytes = /\bmtu (?:lock )?(\d+)/.exec(stdout + link.stdout)?.[1];
		return bytes === undefined ? null : {bytes: Number(bytes), device, isDirect: !stdout.includes(' via ')};
	} catch {
		return null;
	}
};

/** Whether hekafsd answers small requests, but none that fills a packet. */
const dropsLargePackets = async (ip: string, port: number, mtuBytes: number): Promise<boolean> => {
	const send = async (bytes: number) =>
		Promise.all(
			Array.from({length: REQUESTS}, async () => exchange(ip, port, REQUEST_TIMEOUT_MS, buildRequest(bytes))),
		);
	// Exactly one packet: virtual links pass a larger write as one unit, whatever their MTU.
	const fullBytes = Math.min(mtuBytes, MAX_PACKET_BYTES) - HEADER_BYTES[isIPv6(ip) ? 'ipv6' : 'ipv4'];
	// The large requests go first, so a hekafsd that is merely slow answers them first.
	const [large, small] = await Promise.all([send(fullBytes), send(0)]);
	return large.every(result => result === 'timed-out') && small.every(result => result === 'answered');
};

/**
 * Measures the path to a hekafsd port. Takes 0.2 s on a sound link, and at most about 4 s. Never rejects.
 */
export const measureLink = async (ip: string, port: number): Promise<LinkMeasurement> => {
	const [mtu, results] = await Promise.all([
		findMtu(ip),
		Promise.all(
			Array.from({length: HANDSHAKES}, async (_, i) => {
				await sleep(realClock, i * HANDSHAKE_INTERVAL_MS);
				return exchange(ip, port, HANDSHAKE_TIMEOUT_MS);
			}),
		),
	]);
	const answered = results.filter(result => result === 'answered').length;
	return {
		answered,
		lost: results.filter(result => result === 'timed-out').length,
		mtu,
		dropsLargePackets: answered > 0 && mtu !== null && (await dropsLargePackets(ip, port, mtu.bytes)),
	};
};

/** Whether a path works, but loses packets. */
export const hasPacketLoss = ({answered, lost}: LinkMeasurement): boolean =>
	answered > 0 && lost >= (lost + answered) * MAX_LOST_SHARE;

/**
 * Whether the path to a hekafsd loses packets or drops large ones, for repeated measurements. Never rejects.
 * @returns False, without measuring, if that hekafsd answers no request. The handshakes would fill its accept queue,
 *   and its kernel would then drop further ones as a bad link does.
 */
export const isLinkFaulty = async (ip: string, port: number): Promise<boolean> => {
	const requests = Array.from({length: REQUESTS}, async () => {
		const result = await exchange(ip, port, REQUEST_TIMEOUT_MS, buildRequest(0));
		if (result !== 'answered') throw new Error(result);
	});
	const isResponsive = await Promise.any(requests).then(
		() => true,
		() => false,
	);
	if (!isResponsive) return false;
	const link = await measureLink(ip, port);
	return hasPacketLoss(link) || link.dropsLargePackets;
};
