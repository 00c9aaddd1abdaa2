/** Erases the copies of the filesystem on a node that `hfs_config remove` has removed. */
import {rm} from 'node:fs/promises';
import {join} from 'node:path';
import {type Controller} from '../../heal/controller.ts';
import {archiveBrick} from '../../heal/local-brick.ts';
import {type NodeUuid} from '../../membership/ids.ts';
import {type KeyRecord} from '../../membership/keyring.ts';
import {getMirrorDirectory, getRetiredDirectory} from '../../store/directories.ts';
import {HekafsError} from '../../system/errors.ts';
import {pollUntil} from '../../system/util/wait.ts';
import {displayName, type TrustContext} from './context.ts';

/** Longer than the other node's own limit for handling the request. */
const ERASE_TIMEOUT_MS = 65_000;
const UNTIL_UNUSED = {intervalMs: 50, timeoutMs: 20_000};

/**
 * Asks a node whose keys are revoked to erase its copies. The request carries the revocations, which the node may lack.
 * @throws HekafsError as `PeerClient.sendPinned`, including the node's own error.
 */
export const requestErasure = async ({keys, peers}: TrustContext, subject: NodeUuid): Promise<void> => {
	const own = keys.keyring.keys.filter(({node}) => node === subject);
	const pin = (fingerprint: string): HekafsError | undefined =>
		own.some(key => key.fingerprint === fingerprint)
			? undefined
			: new HekafsError('HEKAFS_UNAUTHENTICATED', 'the machine at its address has another key');
	const records = own.flatMap(({revocation}) => revocation ?? []);
	await peers.sendPinned(subject, pin, '/v1/peer/erase', {records}, ERASE_TIMEOUT_MS);
};

/** Where this node has copies of the files. */
export interface LocalCopies {
	/** hekafsd's `--state` and `--brick-dir`. */
	readonly state: string;
	readonly brickDir: string;
	/** Stops serving the mirror, and moves it to the archives. */
	readonly releaseMirror: () => Promise<void>;
}

/** See docs/reference/FORMATS.md, "Files of a node". */
const listCopies = ({state, brickDir}: LocalCopies): readonly string[] => [
	// A scan that was interrupted has files beside the tree, and could add more while the directory exists.
	getMirrorDirectory(state),
	getRetiredDirectory(state),
	...['pending', 'seen'].map(suffix => `${getMirrorDirectory(state)}.${suffix}`),
	...['quarantine', 'recovery', 'seed'].map(name => join(state, name)),
	...['retired', '.recovering', '.seed'].map(name => join(brickDir, name)),
];

/**
 * Erases this node's mirror, its brick and its archives, at the request of a member.
 * @throws HekafsError HEKAFS_REFUSED unless this node's key is revoked; HEKAFS_TIMEOUT; the system error.
 */
export const eraseCopies = async (
	context: TrustContext & {
		readonly loop: Pick<Controller, 'decision' | 'requestTick'>;
		readonly copies: LocalCopies;
	},
	from: NodeUuid,
	records: readonly KeyRecord[],
): Promise<void> => {
	const {node, keys, loop, copies} = context;
	keys.merge(records);
	if (keys.isMember) throw new HekafsError('HEKAFS_REFUSED', 'it still has a valid key');
	// Otherwise the node would trust its key again after a crash, and wait for a mirror.
	await keys.flush();
	loop.requestTick();
	// Until the control loop knows, it would copy the files again.
	if (!(await pollUntil(() => loop.decision.reasons.some(({code}) => code === 'not-joined'), UNTIL_UNUSED)))
		throw new HekafsError('HEKAFS_TIMEOUT', 'it has not stopped using the filesystem');
	await copies.releaseMirror();
	// A server that was retired while it was down still has its brick.
	const brick = node.state?.brick?.directory;
	const archived = brick === undefined ? undefined : await archiveBrick(node, brick);
	for (const path of [...listCopies(copies), ...(archived === undefined ? [] : [archived])])
		await rm(path, {recursive: true, force: true});
	node.ports.log(
		`erased the mirror and the bricks, because ${displayName(context, from)} has removed this node`,
	);
};
