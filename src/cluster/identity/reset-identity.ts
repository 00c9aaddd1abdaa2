/**
 * Gives a machine a new identity in two steps: `hfs_config reset-identity` leaves a request in the state directory, and
 * hekafsd archives its state before it next starts. An interrupted second step is repeated.
 */
import {existsSync, mkdirSync, mkdtempSync, renameSync, rmSync} from 'node:fs';
import path from 'node:path';
import {PEER_VALIDATORS_FILE} from '../../discovery/peer-validator-store.ts';
import {setBrickAside} from '../../gluster/brick-directory.ts';
import {type NodeStateStore} from '../../heal/node-state-store.ts';
import {replaceFile} from '../../system/util/replace-file.ts';
import {MACHINE_FILE} from './record.ts';
import {PEER_NAMES_FILE} from '../../discovery/peer-names.ts';

const REQUEST_FILE = 'reset-identity';

/** The entries of the state directory that belong to the node's identity or to its filesystem (docs/reference/FORMATS.md). */
const ARCHIVED = [
	'state.json',
	'node.pem',
	'keyring.json',
	'node-uuid',
	MACHINE_FILE,
	PEER_NAMES_FILE,
	PEER_VALIDATORS_FILE,
	'brick-clocks.json',
	'scrub.json',
	'journal.json',
	'quarantine',
	'copy',
	'copy.pending',
	'copy.seen',
];

/**
 * Asks the running or the next hekafsd to archive its identity.
 * @throws As `replaceFile`.
 */
export const requestIdentityReset = (state: string): void => replaceFile(path.join(state, REQUEST_FILE), '');

/** Whether a request is waiting for hekafsd. */
export const isIdentityResetRequested = (state: string): boolean =>
	existsSync(path.join(state, REQUEST_FILE));

/**
 * Moves the brick, the mirror, the key and the state files to `retired/`, and removes the request. The brick must be
 * stopped.
 * @returns The directory that holds everything except the brick.
 * @throws HekafsError as `setBrickAside` and `NodeStateStore.read`; the system error.
 */
export const archiveIdentity = async (
	state: string,
	store: Pick<NodeStateStore, 'read'>,
): Promise<string> => {
	const retired = path.join(state, 'retired');
	// First, because only state.json names the brick.
	const brick = store.read()?.brick?.directory;
	if (brick !== undefined) await setBrickAside(brick, retired);
	mkdirSync(retired, {recursive: true, mode: 0o700});
	const archive = mkdtempSync(path.join(retired, 'identity-'));
	for (const name of ARCHIVED)
		if (existsSync(path.join(state, name))) renameSync(path.join(state, name), path.join(archive, name));
	rmSync(path.join(state, REQUEST_FILE));
	return archive;
};
