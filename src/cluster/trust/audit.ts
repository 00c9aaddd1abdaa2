/** Presents the keyring's records as lines of the audit log. */
import {type NodeUuid} from '../../membership/ids.ts';
import {type MemberLog} from '../api/control-handlers.ts';
import {type KeyStore} from '../../membership/keys/key-store.ts';
import {type MemberLine} from '../../store/audit.ts';
import {computeFingerprint, type Keyring, type KeyRecord} from '../../membership/keyring.ts';

const toAuditLine = (keyring: Keyring, record: KeyRecord): readonly MemberLine[] => {
	const signer = keyring.find(record.signer);
	if (record.kind === 'address') {
		const key = keyring.keys.findLast(({node}) => node === record.node);
		if (signer === undefined || key === undefined) return [];
		const line = {kind: 'member', node: signer.node, timeMs: Date.parse(record.at)} as const;
		return [
			{
				...line,
				operation: 'set-address',
				member: key.node,
				name: record.address,
				fingerprint: key.fingerprint,
			},
		];
	}
	const key = keyring.find(record.kind === 'add' ? computeFingerprint(record.certificate) : record.key);
	if (signer === undefined || key === undefined) return [];
	const isRotation = signer.node === key.node && signer !== key;
	const revoked = {removed: 'remove', detached: 'detach', replaced: 'revoke-key'} as const;
	const operation = record.kind === 'revoke' ? revoked[record.cause] : isRotation ? 'rotate-key' : 'join';
	const {node: member, name, fingerprint} = key;
	return [
		{kind: 'member', node: signer.node, timeMs: Date.parse(record.at), operation, member, name, fingerprint},
	];
};

/**
 * Converts a keyring's records to audit log lines, oldest first.
 * @param known An earlier replica, whose records are omitted.
 */
export const auditLines = (keyring: Keyring, known?: Keyring): readonly MemberLine[] => {
	const signatures = new Set(known?.records.map(({signature}) => signature));
	return keyring.records
		.filter(({signature}) => !signatures.has(signature))
		.flatMap(record => toAuditLine(keyring, record))
		.toSorted((a, b) => a.timeMs - b.timeMs);
};

/** Adapts a key store to the audit log's source of membership events. */
export const createMemberLog = (keys: Pick<KeyStore, 'keyring' | 'subscribe'>): MemberLog => ({
	lines: () => auditLines(keys.keyring),
	follow: onLine =>
		keys.subscribe((before, after) => auditLines(after, before).forEach(line => onLine(line))),
});

/** Lists the nodes without a valid key, each under its last name. The journals and the history outlive a member. */
export const listFormerMembers = (keyring: Keyring): ReadonlyArray<{uuid: NodeUuid; name: string}> =>
	[...new Map(keyring.keys.map(({node, name}) => [node, name]))]
		.filter(([uuid]) => keyring.findValidKeys(uuid).length === 0)
		.map(([uuid, name]) => ({uuid, name}));
