/**
 * Removes names from a brick that the removing node cannot reach, although other nodes can (GLUSTER.md G53).
 *
 * Each change by such a node marks its directory as dirty for a moment. If another node looks up a removed name then, AFR
 * copies the name back from that brick. So a server that reaches all bricks looks the name up before the removal returns.
 * The kernel holds the directory's lock until then, so no other change by the removing node is in progress there.
 */
import * as z from 'zod';
import {type ControllerState} from '../heal/controller-state.ts';
import {isFullyConnected} from '../heal/probe.ts';
import {type NodeUuid} from '../membership/ids.ts';
import {type PeerSender} from '../membership/keys/tls-client.ts';
import {type StatusReport} from '../membership/report.ts';
import {RECORD_WAIT_MS} from '../store/journal/format.ts';
import {HekafsError} from '../system/errors.ts';
import {
	assumeBytePath,
	type BytePath,
	getBaseName,
	getParentPath,
	pathToBytes,
} from '../system/util/byte-path.ts';
import {groupBy} from '../system/util/group-by.ts';

/** Keeps a request below the size limit for peers, even if JSON escapes every byte. */
const NAMES_MAX = 20;

/** Names in a directory, whose path is relative to the root. */
export const removedNamesSchema = z.object({
	directory: z.string().transform(assumeBytePath),
	names: z
		.array(
			z
				.string()
				.regex(/^[^/]+$/)
				.transform(assumeBytePath),
		)
		.max(NAMES_MAX),
});
type RemovedNames = z.output<typeof removedNamesSchema>;

export interface RemovedNameHealerOptions {
	readonly node: Pick<ControllerState, 'self' | 'current' | 'probe' | 'connectedServers'>;
	/** Returns the latest reports of the other nodes. */
	readonly listReports: () => readonly StatusReport[];
	readonly client: PeerSender<'/v1/peer/removed', RemovedNames>;
}

/** Both sides of the request: the node that has removed names, and the server that looks them up. */
export class RemovedNameHealer {
	readonly #options: RemovedNameHealerOptions;

	constructor(options: RemovedNameHealerOptions) {
		this.#options = options;
	}

	/**
	 * Has a server heal the names that this node has just removed or renamed. Sends nothing if this node reaches all bricks,
	 * or no server does. If that server fails or runs version 0.4.0, the names are left to `ResurrectedFileCleaner`.
	 * @param paths Relative to the root.
	 */
	async heal(paths: readonly BytePath[]): Promise<void> {
		const server = this.#findServer();
		if (server === undefined) return;
		try {
			for (const [directory, group] of groupBy(paths, getParentPath))
				for (let i = 0; i < group.length; i += NAMES_MAX) {
					const names = group.slice(i, i + NAMES_MAX).map(getBaseName);
					await this.#options.client.send(server, '/v1/peer/removed', {directory, names}, RECORD_WAIT_MS);
				}
		} catch (error) {
			if (!(error instanceof HekafsError)) throw error;
		}
	}

	/**
	 * Looks up the names that another node has removed, if this node reaches all bricks.
	 * @throws HekafsError as `Backing.call`.
	 */
	async handle({directory, names}: RemovedNames): Promise<object> {
		const {current, probe} = this.#options.node;
		if (current?.set !== undefined && isFullyConnected(probe, current.set))
			await current
				.backingFor('removed-names')
				.call('lookUp', [pathToBytes(directory), names.map(pathToBytes)], {timeoutMs: RECORD_WAIT_MS});
		return {};
	}

	#findServer(): NodeUuid | undefined {
		const {self, current, connectedServers: up} = this.#options.node;
		if (up === undefined || up.size === current?.set?.servers.length) return undefined;
		const reachesAll = ({node, gate, reasons}: StatusReport): boolean =>
			node.uuid !== self &&
			up.has(node.uuid) &&
			gate.state === 'open' &&
			!reasons.some(({code}) => code === 'server-down');
		return this.#options.listReports().find(reachesAll)?.node.uuid;
	}
}
