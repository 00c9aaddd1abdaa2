/** Synchronizes the keyring with another node in one request: each side sends its records and merges the other's. */
import * as z from 'zod';
import {decodeJson} from '../decode.ts';
import {type Fingerprint, keyRecordsSchema, MAX_KEYRING_BYTES} from '../keyring.ts';
import {type Credentials} from './key-store.ts';
import {type TlsConnection} from './tls-client.ts';
import {type Parsed} from '../schema.ts';

export const KEYRING_PATH = '/v1/peer/keyring';

/** The limit for a message from a node whose key is not listed: a chain of some 250 keys. */
export const MAX_CHAIN_BYTES = 256 * 1024;

export const syncRequestSchema = z.object({
	records: keyRecordsSchema,
	/** `chain` asks only for the records that prove the server's key. */
	want: z.enum(['all', 'chain']),
});
export type SyncRequest = Parsed<typeof syncRequestSchema>;

export const syncReplySchema = z.object({
	/** Empty if the server does not know the client's key. */
	records: keyRecordsSchema,
	/** See `ClusterClaim`. */
	has: z.enum(['nothing', 'filesystem', 'keyring']),
});
export type SyncReply = Parsed<typeof syncReplySchema>;

/**
 * Handles a sync request: merges the client's records and returns those that the client may see.
 * @param client The key that the client presented. It need not be known, since the records are signed.
 */
export const handleSyncRequest = (
	credentials: Credentials,
	client: Fingerprint,
	{records, want}: SyncRequest,
	hasFilesystem: boolean,
): SyncReply => {
	credentials.merge(records);
	const {keyring} = credentials;
	const has = keyring.isEmpty ? (hasFilesystem ? 'filesystem' : 'nothing') : 'keyring';
	const visible = keyring.recordsVisibleTo(client);
	const isChainEnough = want === 'chain' && visible.length > 0;
	return {records: isChainEnough ? keyring.findTrustChain(credentials.key.fingerprint) : visible, has};
};

/**
 * Sends a sync request and merges the reply. A server whose key is not in the keyring receives no records, and may
 * only prove its key.
 * @param send `chain` sends only the records that prove this node's key. Use it if the server does not know the key,
 *   and therefore accepts only small requests.
 * @throws Error if the reply is invalid; the errors of `TlsConnection.post`.
 */
export const syncKeyring = async (
	connection: TlsConnection,
	credentials: Credentials,
	send: 'all' | 'chain',
): Promise<SyncReply> => {
	const {keyring, key} = credentials;
	const offered = send === 'all' ? keyring.records : keyring.findTrustChain(key.fingerprint);
	const isTrusted = keyring.findOwner(connection.fingerprint) !== undefined;
	const request: SyncRequest = isTrusted ? {records: offered, want: 'all'} : {records: [], want: 'chain'};
	const {status, body} = await connection.post(
		KEYRING_PATH,
		request,
		isTrusted ? MAX_KEYRING_BYTES : MAX_CHAIN_BYTES,
	);
	if (status !== 200) throw new Error(`the peer replied with HTTP status ${status}`);
	const reply = decodeJson(body, syncReplySchema, MAX_KEYRING_BYTES);
	if (!reply.ok) throw new Error(`the peer sent an invalid keyring: ${reply.problem}`);
	credentials.merge(reply.value.records);
	return reply.value;
};
