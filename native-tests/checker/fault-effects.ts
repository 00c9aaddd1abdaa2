/** Observes from a host whether a fault of its disk or link has taken effect. */
import {readFileSync} from 'node:fs';
import {setTimeout as delay} from 'node:timers/promises';
import {type Host} from '../support/lab/lab-host.ts';
import {becomesTrue} from './client-control.ts';

/** A call that takes this long is considered blocked. It is shorter than one pause of a slow disk or a flapping link. */
const BLOCKED_MS = 1000;

/** Writes to the disk of hekafsd, and returns the error message, if any. */
const probeDisk = async (host: Host): Promise<string> => {
	const script = 'dd if=/dev/zero of="$0" bs=1M count=1 conv=fsync status=none; rm -f "$0"';
	return (await host.exec(['sh', '-c', script, '/var/lib/hekafs/probe'], {env: {LC_ALL: 'C'}})).stderr;
};

/** Whether a write to the host's disk fails with this message. */
export const failsToWrite = async (host: Host, message: RegExp): Promise<boolean> =>
	message.test(await probeDisk(host));

/** Whether a write to the host's disk blocks. The write completes when the fault ends. */
export const blocksWrites = async (host: Host): Promise<boolean> =>
	becomesTrue(async () => Promise.race([probeDisk(host).then(() => false), delay(BLOCKED_MS, true)]));

const countReceivedPackets = ({namespaces}: Host): string =>
	/eth0: *\d+ +(\d+)/.exec(readFileSync(`/proc/${namespaces.initPid}/net/dev`, 'utf8'))![1]!;

/** Whether the host stops receiving packets. A connected node gets several keepalives per second (GLUSTER.md G4). */
export const receivesNothing = async (host: Host): Promise<boolean> =>
	becomesTrue(async () => {
		const before = countReceivedPackets(host);
		await delay(BLOCKED_MS);
		return countReceivedPackets(host) === before;
	});

/** Whether the host's packet filter drops a packet. */
export const dropsPackets = async (host: Host): Promise<boolean> =>
	becomesTrue(async () => /counter packets [1-9]/.test(await host.run(['nft', 'list ruleset'])));
