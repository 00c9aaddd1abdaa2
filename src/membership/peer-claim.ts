/** What a peer states about itself in its public status report. Pure. */
import * as z from 'zod';
import {decodeJson} from './decode.ts';
import {type FilesystemId, type NodeUuid} from './ids.ts';
import {MAX_REPORT_BYTES} from './report.ts';
import {filesystemIdSchema, nodeUuidSchema, displayTextSchema} from './schema.ts';

/** Not authenticated. Only `hfs_config doctor` uses it, to select its advice. */
export interface PeerClaim {
	readonly uuid: NodeUuid;
	readonly version: string;
	readonly filesystemId: FilesystemId | null;
}

/** The fields that the status reports of all versions have. */
const claimSchema = z.object({
	node: z.object({uuid: nodeUuidSchema}),
	version: displayTextSchema(32),
	filesystemId: filesystemIdSchema.nullable(),
});

/**
 * Extracts a peer's claims from a status report of any version.
 * @param body The response to `GET /v1/status`.
 * @returns Null if the body is not a status report.
 */
export const parsePeerClaim = (body: Uint8Array): PeerClaim | null => {
	const decoded = decodeJson(body, claimSchema, MAX_REPORT_BYTES);
	if (!decoded.ok) return null;
	const {node, version, filesystemId} = decoded.value;
	return {uuid: node.uuid, version, filesystemId};
};
