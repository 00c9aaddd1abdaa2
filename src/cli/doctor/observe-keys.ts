/** Observes keys: this node's own files, and the certificates that are presented at the addresses of the nodes. */
import {stat} from 'node:fs/promises';
import {
	type Credentials,
	keyFilePath,
	keyringFilePath,
	readCredentials,
} from '../../membership/keys/key-store.ts';
import {isExposed, readNodeKey} from '../../membership/keys/node-key.ts';
import {connectTls} from '../../membership/keys/tls-client.ts';
import {type NodeUuid} from '../../membership/ids.ts';
import {type Fingerprint, type Keyring} from '../../membership/keyring.ts';
import {type AddressObservation, type KeyFault, type KeysObservation} from './observations.ts';
import {summarizeError} from '../../system/errors.ts';
import {resolveName} from '../../cluster/api/reach.ts';
import {abortAfter} from '../../system/util/wait.ts';

const HANDSHAKE_TIMEOUT_MS = 8000;
/** Limit per node, for names and for the IP addresses of each name. */
const MAX_ADDRESSES = 4;

/** The doctor writes no files, but must accept the joins and rotations that a stopped hekafsd has missed. */
const withInMemoryMerge = ({key, keyring}: Credentials): Credentials & {keyring: Keyring} => ({
	key,
	keyring,
	merge(records) {
		this.keyring = this.keyring.merge(records);
	},
});

export type LoadedKeys =
	| {readonly kind: 'loaded'; readonly credentials: Credentials}
	| {readonly kind: 'none'}
	| KeyFault;

/**
 * Loads this node's key and keyring as hekafsd would at its start.
 * @param state hekafsd's `--state`.
 */
export const loadKeys = async (state: string): Promise<LoadedKeys> => {
	const file = keyFilePath(state);
	const stats = await stat(file).catch(() => undefined);
	try {
		readNodeKey(file);
	} catch (error) {
		const kind = stats !== undefined && isExposed(stats) ? 'key-exposed' : 'key-invalid';
		return {kind, file, problem: summarizeError(error)};
	}
	try {
		const credentials = readCredentials(state);
		return credentials ? {kind: 'loaded', credentials: withInMemoryMerge(credentials)} : {kind: 'none'};
	} catch (error) {
		return {kind: 'keyring-invalid', file: keyringFilePath(state), problem: summarizeError(error)};
	}
};

/** Summarizes loaded keys without any key material. Pure. */
export const summarizeKeys = (keys: LoadedKeys, self: NodeUuid | null): KeysObservation => {
	if (keys.kind !== 'loaded') return keys;
	const {key, keyring} = keys.credentials;
	if (keyring.isEmpty) return {kind: 'no-keyring'};
	return keyring.findOwner(key.fingerprint) === self
		? {kind: 'member'}
		: {kind: 'not-listed', revocation: keyring.find(key.fingerprint)?.revocation};
};

export interface HandshakeResults extends Omit<AddressObservation, 'holders'> {
	readonly fingerprints: readonly Fingerprint[];
}

/**
 * Makes a TLS handshake with each port at each IP address of each node. Never rejects.
 * @param ports The port of hekafsd and the ports of all bricks: any member may be behind an address.
 */
export const probeAddresses = async (
	nodes: ReadonlyArray<{readonly uuid: NodeUuid; readonly addresses: readonly string[]}>,
	ports: readonly number[],
	{key}: Pick<Credentials, 'key'>,
): Promise<readonly HandshakeResults[]> => {
	const handshake = async (address: string, port: number): Promise<readonly Fingerprint[]> => {
		try {
			using connection = await connectTls({address, port}, key, abortAfter(HANDSHAKE_TIMEOUT_MS));
			return [connection.fingerprint];
		} catch {
			return [];
		}
	};
	const probeName = async (node: NodeUuid, name: string): Promise<readonly HandshakeResults[]> =>
		Promise.all(
			(await resolveName(name)).addresses.slice(0, MAX_ADDRESSES).map(async ip => {
				const presented = await Promise.all([...new Set(ports)].map(async port => handshake(ip, port)));
				return {node, name, ip, fingerprints: presented.flat()};
			}),
		);
	const probes = nodes.flatMap(({uuid, addresses}) =>
		[...new Set(addresses)].slice(0, MAX_ADDRESSES).map(async name => probeName(uuid, name)),
	);
	return (await Promise.all(probes)).flat();
};

/** Looks up the owners of the presented keys. Pure. */
export const identifyHolders = (
	probes: readonly HandshakeResults[],
	{key, keyring}: Credentials,
	self: NodeUuid | null,
): readonly AddressObservation[] =>
	probes.map(({fingerprints, ...address}) => ({
		...address,
		holders: [...new Set(fingerprints)].flatMap(
			fingerprint => (fingerprint === key.fingerprint ? self : keyring.findOwner(fingerprint)) ?? [],
		),
	}));
