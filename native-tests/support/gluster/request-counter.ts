/** Counts the requests that nodes send to the bricks, from the profiles that GlusterFS keeps in a mount's `.meta`. */
import {findPrivateMount} from '../cluster/cluster.ts';
import {type Host} from '../lab/lab-host.ts';

/** One operation in the profile of a protocol/client translator. Reading the profile resets it. */
const OPERATION = /\.latency\.(?!NULL)(\w+) = .* CNT:(\d+)/g;

/** Requests since the previous count. A request is one call from one node to one brick. */
export interface RequestCounts {
	readonly total: number;
	/** By GlusterFS operation, such as `LOOKUP`. */
	readonly byKind: Readonly<Record<string, number>>;
	/** By the name of the sending host. */
	readonly byHost: Readonly<Record<string, number>>;
}

/**
 * Starts counting. A remount, as after a restart of hekafsd, needs a new counter.
 * @param mountpoint Default: each host's private mount.
 * @returns A function that returns the counts and resets them.
 */
export const startRequestCounter = async (
	hosts: readonly Host[],
	mountpoint?: string,
): Promise<() => Promise<RequestCounts>> => {
	// A path through the mount's root would itself cause a request, so the profiles are reached through the working
	// directory of a process. That process ends with the lab.
	const script =
		'cd "$1/.meta" && echo 1 >measure_latency && cd graphs/active && echo ready && exec sleep infinity';
	const holders = await Promise.all(
		hosts.map(async host => {
			const holder = await host.spawn([
				'sh',
				'-c',
				script,
				'sh',
				mountpoint ?? (await findPrivateMount(host)),
			]);
			await holder.waitForOutput(/ready/);
			return {host, profiles: `/proc/${holder.pid}/cwd/cfs-*/profile`};
		}),
	);
	const take = async (): Promise<RequestCounts> => {
		const byKind: Record<string, number> = {};
		const byHost: Record<string, number> = {};
		await Promise.all(
			holders.map(async ({host, profiles}) => {
				byHost[host.name] = 0;
				for (const [, kind, count] of (await host.shell(`cat ${profiles}`)).matchAll(OPERATION)) {
					byKind[kind!] = (byKind[kind!] ?? 0) + Number(count);
					byHost[host.name]! += Number(count);
				}
			}),
		);
		return {total: Object.values(byHost).reduce((sum, count) => sum + count, 0), byKind, byHost};
	};
	await take();
	return take;
};
