/** Wires the transfers that give a new node its first mirror, and a new server its brick, and the inspection of the bricks. */
import {describeError, HekafsError} from '../system/errors.ts';
import {type ControllerState} from '../heal/controller-state.ts';
import {type GlusterPorts} from '../heal/gluster-ports.ts';
import {handleInspectRequest, type InspectOptions} from '../heal/reconfigure/inspect-bricks.ts';
import {type PeerClient} from './api/peer-client.ts';
import {type RouteHandlers} from './api/routes.ts';
import {type StatusReport} from '../membership/report.ts';
import {hasServer} from '../membership/server-set.ts';
import {type Mirror} from '../store/mirror/mirror.ts';
import {type SeedDownload} from '../store/mirror/seed.ts';
import {BrickReceiver} from '../repair/seed/receiver.ts';
import {BrickSender} from '../repair/seed/sender.ts';

/** A smaller tree is mirrored through the mount in less than a second, and healed in a few. */
const SEED_MIN_FILES = 100;

/**
 * Creates the function that downloads a mirror from the first server that can send one. The servers are tried in
 * random order, which spreads the load when many nodes join.
 * @param listReports Returns the peers' latest status reports.
 */
export const createSeedDownload =
	(
		node: Pick<ControllerState, 'self' | 'state'>,
		listReports: () => readonly StatusReport[],
		client: Pick<PeerClient, 'download'>,
		log: (text: string) => void,
	): SeedDownload =>
	async (request, file, signal) => {
		const set = node.state?.set;
		// A scrub counts each server's mirror as an independent witness (ADR-0088).
		if (set === undefined || hasServer(set, node.self)) return false;
		const sources = listReports().filter(
			report => hasServer(set, report.node.uuid) && (report.mirror?.files ?? 0) >= SEED_MIN_FILES,
		);
		while (sources.length > 0) {
			const {uuid, hostname} = sources.splice(Math.floor(Math.random() * sources.length), 1)[0]!.node;
			try {
				const body = {...request, limitBytes: Number.MAX_SAFE_INTEGER};
				await client.download(uuid, '/v1/peer/mirror', body, {file, signal});
				log(`received the mirror from ${hostname}`);
				return true;
			} catch (error) {
				signal.throwIfAborted();
				log(`cannot get the mirror from ${hostname}: ${describeError(error)}`);
			}
		}
		return false;
	};

/** Creates the receiver of a brick, and has it remove the copy of an interrupted `serve`. */
export const createBrickReceiver = (
	{
		brickDir,
		run,
		writeWaitMs,
	}: {readonly brickDir: string; readonly run: string; readonly writeWaitMs: number},
	client: PeerClient,
	gluster: GlusterPorts,
	listReports: () => readonly StatusReport[],
	log: (text: string) => void,
): BrickReceiver => {
	const receiver = new BrickReceiver({
		brickDirectory: brickDir,
		runDirectory: run,
		writeWaitMs,
		isWorthwhile: () => listReports().some(({mirror}) => (mirror?.files ?? 0) >= SEED_MIN_FILES),
		download: async (server, request, options) => client.download(server, '/v1/peer/brick', request, options),
		install: async (copy, set) => gluster.installCopy(copy, set),
		log,
	});
	void receiver.discard();
	return receiver;
};

const INSPECT_TIMEOUT_MS = 8000;

/** Creates the function that requests an inspection from a server, which may be this node. */
export const createInspectSender =
	(node: ControllerState, {inspector}: GlusterPorts, client: PeerClient): InspectOptions['request'] =>
	async (server, request) =>
		server === node.self
			? handleInspectRequest(inspector, node.state, request)
			: client.send(server, '/v1/peer/inspect', request, INSPECT_TIMEOUT_MS);

/** Creates the handlers that send this node's mirror and brick. */
export const createSeedHandlers = (
	config: {readonly state: string; readonly run: string},
	node: ControllerState,
	getMirror: () => Mirror | undefined,
): RouteHandlers['seeds'] => {
	const sender = new BrickSender(config, () => node.state);
	// A leftover only takes space.
	sender.removeExpired(0).catch(() => undefined);
	return {
		brick: async (...request) => sender.handle(...request),
		mirror: async (...request) => {
			const mirror = getMirror();
			if (mirror === undefined) throw new HekafsError('HEKAFS_REFUSED', 'this node has no mirror');
			await mirror.exportSeed(...request);
		},
	};
};
