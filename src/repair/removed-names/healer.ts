/**
 * Removes names from a brick that the removing node cannot reach, although other nodes can (GLUSTER.md G53).
 *
 * Each change by such a node marks its directory as dirty for a moment. If another node looks up a removed name then, AFR
 * copies the name back from that brick. So a server that reaches all bricks looks the name up before the removal returns,
 * while the kernel's lock on the directory delays the node's next change. A second node that lacks a brick can still have
 * a change in progress, so the server also removes the file if it has returned. It leaves a file that has another name
 * to `ResurrectedFileCleaner`, since only the journals show that no user has created the name again. The same
 * applies to a restored file that is in split brain (GLUSTER.md G56).
 */
import {type ControllerState} from '../../heal/controller-state.ts';
import {isFullyConnected} from '../../heal/probe.ts';
import {type NodeUuid} from '../../membership/ids.ts';
import {type PeerSender} from '../../membership/keys/tls-client.ts';
import {type StatusReport} from '../../membership/report.ts';
import {type FileState, RECORD_WAIT_MS} from '../../store/journal/format.ts';
import {type Journal} from '../../store/journal/journal.ts';
import {type RemovedName} from '../../store/journal/rename-tracking.ts';
import {HekafsError} from '../../system/errors.ts';
import {S_IFDIR, S_IFMT} from '../../system/posix/statx.ts';
import {getBaseName, getParentPath, joinPath, pathToBytes} from '../../system/util/byte-path.ts';
import {groupBy} from '../../system/util/group-by.ts';
import {NAMES_MAX, type RemovedNames} from './protocol.ts';

export interface RemovedNameHealerOptions {
	readonly node: Pick<ControllerState, 'self' | 'current' | 'probe' | 'connectedServers'>;
	readonly journal: Pick<Journal, 'writing'>;
	/** Returns the latest reports of the other nodes. */
	readonly listReports: () => readonly StatusReport[];
	readonly client: PeerSender<'/v1/peer/removed', RemovedNames>;
	/** Tells all nodes of a change that has no journal record. */
	readonly onRepaired: () => Promise<unknown>;
}

const reachesAllBricks = ({gate, reasons}: StatusReport): boolean =>
	gate.state === 'open' && !reasons.some(({code}) => code === 'server-down' || code === 'address-changed');

/**
 * A request can arrive after the removal has returned, and a client may then have written to the restored file. The heal
 * of a directory changes its time, but only an empty one is removed.
 */
const formatVersion = ({ino, mode, size, mtimeSec, mtimeNsec}: FileState): string =>
	(mode & S_IFMT) === S_IFDIR ? ino : [ino, size, mtimeSec, mtimeNsec].join();

/** Both sides of the request: the node that has removed names, and the server that heals them. */
export class RemovedNameHealer {
	readonly #options: RemovedNameHealerOptions;

	constructor(options: RemovedNameHealerOptions) {
		this.#options = options;
	}

	/**
	 * Has a server heal the names that this node has just removed or renamed. Sends nothing if this node reaches all bricks,
	 * or no server does. If those that do all fail or run version 0.4.0, the names are left to `ResurrectedFileCleaner`.
	 */
	async heal(removed: readonly RemovedName[]): Promise<void> {
		if (removed.length === 0) return;
		for (const server of await this.#listServers())
			try {
				await this.#send(server, removed);
				return;
			} catch (error) {
				if (!(error instanceof HekafsError)) throw error;
			}
	}

	/**
	 * Heals the names that another node has removed, if this node reaches all bricks.
	 * @throws HekafsError as `Backing.call`.
	 */
	async handle({directory, names}: RemovedNames): Promise<object> {
		const {node, journal, onRepaired} = this.#options;
		if (node.current?.set === undefined || !isFullyConnected(node.probe, node.current.set)) return {};
		let hasRemoved = false;
		for (const {name, version} of names) {
			const path = joinPath(directory, name);
			const isRemoved = await journal.writing(async files => {
				const [found] = await files.states([path]);
				if (found == null || formatVersion(found) !== version) return false;
				return files.removeIfSame(pathToBytes(path), found.ino);
			});
			hasRemoved ||= isRemoved === true;
		}
		if (hasRemoved) await onRepaired();
		return {};
	}

	async #send(server: NodeUuid, removed: readonly RemovedName[]): Promise<void> {
		for (const [directory, group] of groupBy(removed, ({path}) => getParentPath(path)))
			for (let i = 0; i < group.length; i += NAMES_MAX) {
				const names = group
					.slice(i, i + NAMES_MAX)
					.map(({path, file}) => ({name: getBaseName(path), version: file && formatVersion(file)}));
				await this.#options.client.send(server, '/v1/peer/removed', {directory, names}, RECORD_WAIT_MS);
			}
	}

	async #listServers(): Promise<readonly NodeUuid[]> {
		const {self, current, connectedServers} = this.#options.node;
		// The probe has timed out if the removal has waited for the client to drop a brick.
		const up = connectedServers ?? (await current?.up(true).catch(() => undefined));
		if (up === undefined || up.size === current?.set?.servers.length) return [];
		const reports = this.#options.listReports().filter(reachesAllBricks);
		return reports.map(({node}) => node.uuid).filter(uuid => uuid !== self && up.has(uuid));
	}
}
