/**
 * `peer-validators.json`: the validators that each other member has reported last. They count while that member is
 * unreachable, also after a restart of this node.
 */
import path from 'node:path';
import {isDeepStrictEqual} from 'node:util';
import createDebug from 'debug';
import pLimit from 'p-limit';
import * as z from 'zod';
import {decodeJson, encodeJson} from '../membership/decode.ts';
import {type NodeUuid} from '../membership/ids.ts';
import {type StatusReport} from '../membership/report.ts';
import {formatSchema, nodeUuidSchema} from '../membership/schema.ts';
import {readFileOrEmpty} from '../system/posix/process-status.ts';
import {replaceFileAsync} from '../system/util/replace-file.ts';
import {
	listPeerValidators,
	type MemberValidators,
	type PeerValidator,
	toMemberValidators,
} from '../deploy/validators/peer-validators.ts';

const debug = createDebug('hekafs:validators');

export const PEER_VALIDATORS_FILE = 'peer-validators.json';
const MAX_BYTES = 16 << 20;

const validatorSchema = z.object({
	name: z.string(),
	digest: z.string().optional(),
	patterns: z.array(z.string()),
});
const fileSchema = z.object({
	format: formatSchema,
	members: z.array(z.object({uuid: nodeUuidSchema, host: z.string(), validators: z.array(validatorSchema)})),
});

/** Holds the other members' validators, and persists them. */
export class PeerValidatorStore {
	readonly #file: string;
	readonly #saveLock = pLimit(1);
	#members: readonly MemberValidators[];
	#saved: readonly MemberValidators[];

	/** A missing or damaged file has no validators, until the members have been polled. */
	constructor(stateDirectory: string) {
		this.#file = path.join(stateDirectory, PEER_VALIDATORS_FILE);
		const decoded = decodeJson(Buffer.from(readFileOrEmpty(this.#file)), fileSchema, MAX_BYTES);
		this.#members = this.#saved = decoded.ok ? decoded.value.members : [];
	}

	/** See `listPeerValidators`. */
	list(): readonly PeerValidator[] {
		return listPeerValidators(this.#members);
	}

	/**
	 * Takes the validators of the members that respond. Those of the others remain, unless a node removes one of that
	 * name meanwhile: the admin could not remove it from an unreachable member, which must not block writes.
	 * @param removedHere The names of the validators that this node has just lost.
	 * @returns Whether anything has changed.
	 */
	update(
		reports: readonly StatusReport[],
		isMember: (node: NodeUuid) => boolean,
		removedHere: readonly string[] = [],
	): boolean {
		const before = this.#members;
		const findReport = (uuid: NodeUuid) => reports.find(({node}) => node.uuid === uuid);
		const removed = new Set(removedHere);
		for (const {uuid, validators} of before) {
			const report = findReport(uuid);
			for (const {name} of report === undefined ? [] : validators)
				if (report?.plugins?.validators.some(each => each.name === name) !== true) removed.add(name);
		}
		const unreachable = before
			.filter(({uuid}) => findReport(uuid) === undefined && isMember(uuid))
			.map(each => ({...each, validators: each.validators.filter(({name}) => !removed.has(name))}));
		const members = [...reports.map(toMemberValidators), ...unreachable]
			.filter(({validators}) => validators.length > 0)
			.toSorted((a, b) => (a.uuid < b.uuid ? -1 : 1));
		if (isDeepStrictEqual(members, before)) return false;
		this.#members = members;
		return true;
	}

	/** Persists the last update. Never rejects; the next call repeats a failed write. */
	async save(): Promise<void> {
		await this.#saveLock(async () => {
			const members = this.#members;
			if (members === this.#saved) return;
			await replaceFileAsync(this.#file, encodeJson({format: 1, members}));
			this.#saved = members;
		}).catch((error: unknown) => debug('cannot record the validators of the peers: %s', error));
	}
}
