/** `hfs_config rotate-key`: replaces this node's key without interrupting its connections. */
import {HekafsError} from '../../system/errors.ts';
import {type ControlContext} from '../api/control.ts';
import {type Fingerprint} from '../../membership/keyring.ts';
import {hasQuorum} from '../../membership/server-set.ts';
import {
	distributeKeyring,
	displayName,
	localNodeName,
	requireKeyring,
	type TrustContext,
	revokeNodeKeys,
} from './context.ts';

/**
 * Revokes every key of this node except the one in use. After an interrupted rotation, this completes it or rolls it back, depending on
 * which key is on the disk.
 * @returns Whether a key was revoked.
 * @throws HekafsError HEKAFS_NO_SPACE
 */
export const revokeUnusedKeys = async ({
	node,
	keys,
}: Pick<TrustContext, 'node' | 'keys'>): Promise<boolean> => {
	if (!keys.isMember || keys.keyring.findValidKeys(node.self).length === 1) return false;
	await keys.commit(() => revokeNodeKeys(keys, node.self, 'replaced', keys.key.fingerprint));
	return true;
};

/**
 * Adds a new key, switches to it once a quorum of the servers lists it, and revokes the old key.
 * @returns The new key's fingerprint.
 * @throws HekafsError HEKAFS_REFUSED without a quorum (the old key stays in use); HEKAFS_NOT_JOINED; HEKAFS_NO_SPACE
 */
export const rotateKey = async (
	context: TrustContext,
	{progress}: Pick<ControlContext, 'progress'>,
): Promise<Fingerprint> => {
	const {node, keys} = context;
	const {self, ports} = node;
	await requireKeyring(context);
	const next = await keys.generateKey();
	await keys.commit(keyring =>
		keyring.add({node: self, name: localNodeName(self), certificate: next.certificate}, keys.key, new Date()),
	);
	try {
		await ports.atStep?.('rotate:added');
		progress('Distributing the new certificate');
		const confirmed = new Set([self, ...(await distributeKeyring(context))]);
		const set = node.state?.set;
		if (set !== undefined && !hasQuorum(set, confirmed)) {
			const missed = set.servers
				.filter(({uuid}) => !confirmed.has(uuid))
				.map(({uuid}) => displayName(context, uuid));
			throw new HekafsError(
				'HEKAFS_REFUSED',
				`the key was not rotated: no answer from ${missed.join(', ')}`,
				{
					remedy: 'A quorum of the config servers must be up. See `hfs_config status`, then try again.',
				},
			);
		}
		await ports.atStep?.('rotate:distributed');
		await keys.useKey(next);
		await ports.atStep?.('rotate:switched');
	} finally {
		await revokeUnusedKeys(context);
		await ports.atStep?.('rotate:revoked');
		await distributeKeyring(context);
	}
	return next.fingerprint;
};
