/** Gathers the state of the hooks of all nodes, for `hfs_config status`. */
import {type NodeUuid} from '../../membership/ids.ts';
import {type NodeHooks, parseReport, type StatusReport} from '../../membership/report.ts';
import {HekafsError} from '../../system/errors.ts';
import {times} from '../../system/times.ts';

const getHooks = ({plugins}: StatusReport): NonNullable<NodeHooks['hooks']> => plugins?.hooks ?? [];

/**
 * Asks the nodes now, because a polled report can be a minute old. Sends no request in a cluster without hooks.
 * @returns This node first; empty if no node is known to have a hook.
 */
export const listClusterHooks = async (
	own: StatusReport,
	discovery: {reports(): readonly StatusReport[]},
	client: {
		sendOnce(peer: NodeUuid, path: '/v1/peer/status', body: object, timeoutMs: number): Promise<object>;
	},
): Promise<readonly NodeHooks[]> => {
	if ([own, ...discovery.reports()].every(report => getHooks(report).length === 0)) return [];
	const fetchHooks = async (node: NodeUuid): Promise<NodeHooks['hooks']> => {
		try {
			const reply = await client.sendOnce(node, '/v1/peer/status', {}, times.turnRequestMs);
			const read = parseReport(Buffer.from(JSON.stringify(reply)));
			return read.kind === 'report' ? getHooks(read.report) : null;
		} catch (error) {
			if (error instanceof HekafsError) return null;
			throw error;
		}
	};
	const others = own.members
		.filter(({joined}) => joined !== false)
		.map(async ({uuid, answers}) => ({node: uuid, hooks: answers === false ? null : await fetchHooks(uuid)}));
	return [{node: own.node.uuid, hooks: getHooks(own)}, ...(await Promise.all(others))];
};
