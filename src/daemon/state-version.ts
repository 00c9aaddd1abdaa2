/** Rejects the state directory of a release from which this one cannot upgrade. */
import {existsSync} from 'node:fs';
import path from 'node:path';
import {PEER_NAMES_FILE} from '../discovery/peer-names.ts';
import {type NodeState, parseNodeState} from '../membership/node-state.ts';
import {METADATA_DIRECTORY, SCOPES_NAME, WRITERS_NAME} from '../store/lease/protocol.ts';
import {HekafsError} from '../system/errors.ts';
import {readFileOrEmpty} from '../system/posix/process-status.ts';

/**
 * Versions 0.3 and 0.4.0 write the same `state.json`, so other files must tell them apart. Version 0.4.0 records the
 * names of its peers. A sole server may have no peers, but its brick has the directory of the announcements.
 */
const hasRunVersion04 = (directory: string, {set, brick, founding}: NodeState): boolean => {
	if (existsSync(path.join(directory, PEER_NAMES_FILE))) return true;
	if (brick === null || set.servers.length > 1) return false;
	const metadata = path.join(brick.directory, METADATA_DIRECTORY);
	// An incomplete or lost brick shows no version, and the control loop deals with it.
	return founding || !existsSync(metadata) || existsSync(path.join(metadata, WRITERS_NAME, SCOPES_NAME));
};

/**
 * Rejects the state of version 0.3 or earlier, without changing it. `--check-config` does so too, so that a package
 * upgrade leaves the old hekafsd running. An invalid `state.json` is left to `NodeStateStore.read`.
 * @param directory The directory of `--state`.
 * @throws HekafsError HEKAFS_STATE_INVALID
 */
export const checkStateVersion = (directory: string): void => {
	const text = readFileOrEmpty(path.join(directory, 'state.json'));
	const read = parseNodeState(Buffer.from(text));
	if (read.kind !== 'state' || 'version' in (JSON.parse(text) as object)) return;
	if (hasRunVersion04(directory, read.state)) return;
	throw new HekafsError('HEKAFS_STATE_INVALID', `${directory} holds the state of HekaFS 0.3 or earlier`, {
		remedy: `Nothing was changed. Upgrade all nodes to 0.4.0 first, as its INSTALL.md describes. If all nodes have already run 0.4.0, create the empty file ${path.join(directory, PEER_NAMES_FILE)}.`,
	});
};
