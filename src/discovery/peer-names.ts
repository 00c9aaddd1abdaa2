/**
 * `peer-names.json`: which of glusterd's names this node uses for each member. GlusterFS 11 lists the name that was
 * probed last first, so a further name would otherwise rename the member and move its traffic to another network.
 * @see findings/gluster-probe-renames-peer.sh
 */
import path from 'node:path';
import {isDeepStrictEqual} from 'node:util';
import createDebug from 'debug';
import * as z from 'zod';
import {decodeJson, encodeJson} from '../membership/decode.ts';
import {type Member} from '../membership/report.ts';
import {addressSchema, formatSchema} from '../membership/schema.ts';
import {readFileOrEmpty} from '../system/posix/process-status.ts';
import {replaceFileAsync} from '../system/util/replace-file.ts';

const debug = createDebug('hekafs:discovery');

export const PEER_NAMES_FILE = 'peer-names.json';
export const MAX_PEER_NAMES_BYTES = 1024 * 1024;

/** A name or IP address for each node UUID. */
export type PeerNames = Readonly<Record<string, string>>;
type AddressedNode = Pick<Member, 'uuid' | 'addresses'>;

const fileSchema = z.object({format: formatSchema, names: z.record(z.string(), addressSchema)});

/** Parses the file. A missing or damaged file has no names, so glusterd's order applies. */
export const parsePeerNames = (bytes: Uint8Array = new Uint8Array()): PeerNames => {
	const decoded = decodeJson(bytes, fileSchema, MAX_PEER_NAMES_BYTES);
	return decoded.ok ? decoded.value.names : {};
};

/** Moves a node's recorded name to the front of its addresses, if it is still one of them. */
export const withRecordedName = <T extends AddressedNode>(node: T, names: PeerNames): T => {
	const name = names[node.uuid];
	return name !== undefined && node.addresses.includes(name)
		? {...node, addresses: [...new Set([name, ...node.addresses])]}
		: node;
};

/** Collects the first address of each node. */
export const collectNames = (nodes: readonly AddressedNode[]): PeerNames =>
	Object.fromEntries(
		nodes.flatMap(({uuid, addresses: [name]}) => (name === undefined ? [] : [[uuid, name] as const])),
	);

/** Holds the names, and persists them in the background. */
export class PeerNameStore {
	readonly #file: string;
	#names: PeerNames;
	#saved: PeerNames;
	#isSaving = false;

	constructor(stateDirectory: string) {
		this.#file = path.join(stateDirectory, PEER_NAMES_FILE);
		this.#names = this.#saved = parsePeerNames(Buffer.from(readFileOrEmpty(this.#file)));
	}

	get names(): PeerNames {
		return this.#names;
	}

	/** Replaces all names. The next call repeats a failed write. */
	record(names: PeerNames): void {
		this.#names = names;
		if (this.#isSaving || isDeepStrictEqual(names, this.#saved)) return;
		this.#isSaving = true;
		void replaceFileAsync(this.#file, encodeJson({format: 1, names}))
			.then(() => (this.#saved = names))
			.catch((error: unknown) => debug('cannot record the names of the peers: %s', error))
			.finally(() => (this.#isSaving = false));
	}
}
