/** Connects `hfs_config locks` to the overlay, the member list, /proc and the user database. */
import os from 'node:os';
import {type DiscoveryLoop} from '../discovery/discovery-loop.ts';
import {type ControllerState} from '../heal/controller-state.ts';
import {collectLocks, describeLocks, type LockOwnerLookup, type NodeLocks} from './api/lock-holders.ts';
import {type PeerClient} from './api/peer-client.ts';
import {type Service} from './api/routes.ts';
import {type NodeUuid} from '../membership/ids.ts';
import {type Overlay} from '../overlay/overlay.ts';
import {toRootRelativePath} from '../system/util/paths.ts';
import {readFileOrEmpty} from '../system/posix/process-status.ts';
import {run} from '../system/subprocess/command.ts';

const PEER_TIMEOUT_MS = 5000;
/** Short enough that a hanging directory service does not make the node miss PEER_TIMEOUT_MS. */
const GETENT_TIMEOUT_MS = 2000;

/** @see proc_pid_status(5) */
const findProcess: LockOwnerLookup['findProcess'] = threadId => {
	const status = readFileOrEmpty(`/proc/${threadId}/status`);
	const pid = /\nTgid:\t(\d+)\n/.exec(status)?.[1];
	if (pid === undefined || status.includes('\nState:\tZ')) return undefined;
	return {pid: Number(pid), command: readFileOrEmpty(`/proc/${pid}/comm`).trimEnd()};
};

/** Uses getent(1) so that users from LDAP and other NSS sources have names. If it fails, users are shown by number. */
const userNames: LockOwnerLookup['userNames'] = async uids => {
	if (uids.length === 0) return new Map();
	const result = await run('getent', ['passwd', ...uids.map(String)], {timeoutMs: GETENT_TIMEOUT_MS}).catch(
		() => undefined,
	);
	const rows = [...(result?.stdout ?? '').matchAll(/^([^:\n]+):[^:\n]*:(\d+):/gm)];
	return new Map(rows.map(([, name, uid]) => [Number(uid), name!]));
};

/**
 * Builds the handlers of `/v1/locks` and of its peer request.
 * @param getOverlay Returns the overlay once it is mounted.
 */
export const createLockListing = (
	config: {readonly mountpoint: string; readonly backend: {readonly kind: 'gluster' | 'local'}},
	{
		node,
		discovery,
		client,
	}: {readonly node: ControllerState; readonly discovery: DiscoveryLoop; readonly client: PeerClient},
	getOverlay: () => Overlay | undefined,
): Service<'locks'> => {
	const localLocks = async (path: string): Promise<NodeLocks> =>
		describeLocks(getOverlay()?.listLocks() ?? [], path, {
			hostname: os.hostname(),
			findProcess,
			userNames,
		});
	return {
		handlePeerRequest: async ({path}) => localLocks(path),
		async handleControlRequest(request, {line}) {
			const path = toRootRelativePath(request.path, config.mountpoint);
			const membersKnown = config.backend.kind !== 'gluster' || discovery.clusterView().members !== undefined;
			const nodes = new Map<NodeUuid, string>([
				// The servers are known even while glusterd is down.
				...(node.state?.set.servers ?? []).map(({uuid, address}) => [uuid, address] as const),
				...discovery
					.members()
					.filter(({joined}) => joined !== false)
					.map(({uuid, addresses}) => [uuid, addresses[0] ?? uuid] as const),
				[node.self, os.hostname()],
			]);
			const parts = await collectLocks(nodes, async peer =>
				peer === node.self
					? localLocks(path)
					: client.send(peer, '/v1/peer/lock-holders', {path}, PEER_TIMEOUT_MS),
			);
			for (const part of parts) line(JSON.stringify({...part, membersKnown}));
			return {text: ''};
		},
	};
};
