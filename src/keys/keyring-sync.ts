/** Synchronizes the keyring with another node in one request: each side sends its records and merges the other's. */
import * as z from 'zod';
import {decodeJson} from '../membership/decode.ts';
import {
	type Fingerprint,
	type KeyRecord,
	keyRecordsSchema,
	MAX_KEYRING_BYTES,
} from '../membership/keyring.ts';
import {type ClusterClaim} from '../membership/peer-answer.ts';
import {type Credentials} from './key-store.ts';
import {type TlsConnection} from './tls-client.ts';

export const KEYRING_PATH = '/v1/peer/keyring';

export const syncRequestSchema = z.object({records: keyRecordsSchema});

export interface SyncReply {
	/** Empty if the server does not know the client's key. */
	readonly records: readonly KeyRecord[];
	readonly has: ClusterClaim;
}

const replySchema: z.ZodType<SyncReply> = z.object({
	records: keyRecordsSchema,
	has: z.enum(['nothing', 'filesystem', 'keyring']),
});

/**
 * The server's side.
 * @param client The key that the client presented; it need not be known, since the records are signed.
 */
export const answerSync = (
	credentials: Credentials,
	client: Fingerprint,
	records: readonly KeyRecord[],
	hasFilesystem: boolean,
): SyncReply => {
	credentials.merge(records);
	const {keyring} = credentials;
	const has = keyring.isEmpty ? (hasFilesystem ? 'filesystem' : 'nothing') : 'keyring';
	return {records: keyring.recordsFor(client), has};
};

/**
 * The client's side. A server whose key is not valid in this node's keyring is sent no records.
 * @param send `chain` sends only what proves this node's key. Use it when the server does not know the key, and accepts only small requests.
 * @throws Error if the reply is not valid; as `TlsConnection.post`.
 */
export const syncKeyring = async (
	connection: TlsConnection,
	credentials: Credentials,
	send: 'all' | 'chain',
): Promise<SyncReply> => {
	const {keyring, key} = credentials;
	const offered = send === 'all' ? keyring.records : keyring.chainOf(key.fingerprint);
	const records = keyring.ownerOf(connection.fingerprint) === undefined ? [] : offered;
	const {status, body} = await connection.post(KEYRING_PATH, {records}, MAX_KEYRING_BYTES);
	if (status !== 200) throw new Error(`it answered with HTTP status ${status}`);
	const reply = decodeJson(body, replySchema, MAX_KEYRING_BYTES);
	if (!reply.ok) throw new Error(`its keyring is not valid: ${reply.problem}`);
	credentials.merge(reply.value.records);
	return reply.value;
};
