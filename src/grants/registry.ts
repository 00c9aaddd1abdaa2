/**
 * A member's copy of the grants. The volume has one file for each record. Every member also keeps all records on its own
 * disk, and restores those that the volume lacks, so `recover` loses no grant and no revocation, whatever its source.
 */
import {readFileSync} from 'node:fs';
import {join} from 'node:path';
import pLimit from 'p-limit';
import * as z from 'zod';
import {contactsSchema, type GrantContact} from '../cluster/api/grants-protocol.ts';
import {decodeJson, encodeJson} from '../membership/decode.ts';
import {type NodeUuid} from '../membership/ids.ts';
import {formatSchema} from '../membership/schema.ts';
import {
	type Backing,
	type BackingCalls,
	bindBackingCalls,
	confirmMissing,
} from '../system/backing/backing.ts';
import {describeErrorInline, HekafsError} from '../system/errors.ts';
import {hasErrorCode} from '../system/posix/errno.ts';
import {times} from '../system/times.ts';
import {replaceFileAsync} from '../system/util/replace-file.ts';
import {TaskEvent} from '../system/util/tasks.ts';
import {type Clock, pollUntil, sleep} from '../system/util/wait.ts';
import {type Grant} from './grant.ts';
import {
	awaitsRevocation,
	getGrantState,
	type GrantEntry,
	type GrantRecord,
	grantRecordSchema,
	groupRecords,
	nameRecord,
	RECORD_NAME,
} from './records.ts';

const DIRECTORY = '.hekafs/grants';
const MAX_RECORD_BYTES = 2 ** 20;
/** How often a member with connected holders reads the grants, in case it has missed a notification. */
export const POLL_MS = 4000;
/** A member that cannot read the grants serves them for this long, which outlasts a hung server. */
export const CURRENT_FOR_MS = POLL_MS + times.hungServerMs + 3000;
/** Anyone can present an unknown key, so the reads that this causes are spaced. */
const REFRESH_PAUSE_MS = 100;

const copySchema = z.object({
	format: formatSchema,
	filesystem: z.string(),
	records: z.array(grantRecordSchema),
	contacts: contactsSchema,
});

export interface RegistryOptions {
	readonly self: NodeUuid;
	readonly stateDirectory: string;
	readonly clock: Clock;
	/** The mounted volume, if any. */
	readonly getVolume: () =>
		| {readonly filesystem: string; readonly backing: Pick<Backing, 'call'>}
		| undefined;
	readonly getGateState: () => 'open' | 'switching' | 'refusing';
	readonly log: (text: string) => void;
}

const noQuorumError = (): HekafsError =>
	new HekafsError('HEKAFS_REFUSED', 'the filesystem is not available on this node', {
		remedy: 'See `hfs_config status`.',
	});

/** The methods that use the volume throw HekafsError HEKAFS_REFUSED, or as `Backing.call`. */
export class GrantRegistry {
	/** Emitted when a record has been added. */
	readonly changed = new TaskEvent();
	/** Emitted by `recordContact`. */
	readonly contacted = new TaskEvent();
	/** Oldest first. */
	entries: readonly GrantEntry[] = [];
	readonly #options: RegistryOptions;
	readonly #file: string;
	readonly #lock = pLimit(1);
	/** Separate, because a contact must not wait for a volume that hangs. */
	readonly #saveLock = pLimit(1);
	#filesystem: string | undefined;
	#records = new Map<string, GrantRecord>();
	#contacts: Record<string, GrantContact> = {};
	#byKey = new Map<string, GrantEntry>();
	readonly #damaged = new Set<string>();
	#isUnsaved = false;
	#readAtMs = -Infinity;
	#triedAtMs = -Infinity;
	#nextRefresh: Promise<void> | undefined;

	constructor(options: RegistryOptions) {
		this.#options = options;
		this.#file = join(options.stateDirectory, 'grants.json');
		try {
			const copy = decodeJson(readFileSync(this.#file), copySchema, Infinity);
			if (!copy.ok) throw new Error(copy.problem);
			({filesystem: this.#filesystem, contacts: this.#contacts} = copy.value);
			this.#records = new Map(copy.value.records.map(record => [nameRecord(record), record]));
			this.#index();
		} catch (error) {
			// The volume has the records too.
			if (!hasErrorCode(error, 'ENOENT'))
				options.log(`ignoring ${this.#file}: ${describeErrorInline(error)}`);
		}
	}

	/** The grants that have a key, and are neither revoked nor expired. */
	get grants(): readonly Grant[] {
		const nowMs = Date.now();
		return this.entries.flatMap(entry => (getGrantState(entry, nowMs) === 'active' ? [entry.grant] : []));
	}

	/** See `awaitsRevocation`. */
	get expiredGrants(): readonly Grant[] {
		const nowMs = Date.now();
		return this.entries.flatMap(entry => (awaitsRevocation(entry, nowMs) ? [entry.grant] : []));
	}

	/** For how much longer this member may assume that it has missed no revocation; at most 0 if it may not. */
	get currentForMs(): number {
		return this.#readAtMs + CURRENT_FOR_MS - this.#options.clock.now();
	}

	/** False while this member refuses writes. Its mount may then be outdated, even if it can be read. */
	get isAvailable(): boolean {
		return this.#options.getGateState() !== 'refusing';
	}

	/** The last contact of each grant with any member, as far as this one knows, by ID. */
	get contacts(): Readonly<Record<string, GrantContact>> {
		return this.#contacts;
	}

	/** Looks up a grant, even a revoked one, by the fingerprint of its key. */
	findByKey(fingerprint: string): GrantEntry | undefined {
		return this.#byKey.get(fingerprint);
	}

	/** Takes note of a contact. The next `sync` saves it. */
	recordContact(id: string, contact: GrantContact): void {
		this.#contacts[id] = contact;
		this.#isUnsaved = true;
		this.contacted.emit();
	}

	/** Adds the later contacts of a member, and saves them. */
	async mergeContacts(contacts: Readonly<Record<string, GrantContact>>): Promise<void> {
		for (const [id, contact] of Object.entries(contacts)) {
			if (contact.at <= (this.#contacts[id]?.at ?? '')) continue;
			this.#contacts[id] = {...contact, connections: 0};
			this.#isUnsaved = true;
		}
		await this.#save();
	}

	/** Merges this copy with the volume's, in both directions. */
	async sync(): Promise<void> {
		await this.#lock(async () => this.#merge());
	}

	/** Like `sync`, but concurrent calls share one run, which begins after all of them. */
	async refresh(): Promise<void> {
		const {clock} = this.#options;
		await (this.#nextRefresh ??= this.#lock(async () => {
			await sleep(clock, Math.max(0, this.#triedAtMs + REFRESH_PAUSE_MS - clock.now()));
			this.#nextRefresh = undefined;
			await this.#merge();
		}));
	}

	/** Adds a record, unless its grant has one of that kind. Of several members that try at once, one succeeds. */
	async add(record: GrantRecord): Promise<void> {
		await this.#waitForGate();
		await this.#lock(async () => {
			await this.#write(this.#bindVolume(), [record]);
			await this.#merge();
		});
	}

	/** Returns the volume, once this member allows writes. */
	async openForWriting(): Promise<BackingCalls> {
		await this.#waitForGate();
		return this.#lock(() => this.#bindVolume());
	}

	async #waitForGate(): Promise<void> {
		const {getGateState, clock} = this.#options;
		await pollUntil(() => getGateState() !== 'switching', {intervalMs: 50, timeoutMs: times.stuckMs, clock});
		if (getGateState() !== 'open') throw noQuorumError();
	}

	/** Forgets the grants of another filesystem, which this node has left. */
	#bindVolume(): BackingCalls {
		const volume = this.#options.getVolume();
		if (volume === undefined) throw noQuorumError();
		if (volume.filesystem !== this.#filesystem) {
			this.#isUnsaved = this.#records.size > 0;
			this.#filesystem = volume.filesystem;
			this.#records.clear();
			this.#contacts = {};
			this.#index();
		}
		return bindBackingCalls(volume.backing, () => times.unresponsiveGraceMs);
	}

	async #merge(): Promise<void> {
		const startedMs = (this.#triedAtMs = this.#options.clock.now());
		const files = this.#bindVolume();
		const listed = await files.listCached(DIRECTORY);
		const [names, {size}] = [new Set(listed), this.#records];
		if (listed === null && size > 0) await confirmMissing(files, DIRECTORY);
		try {
			for (const name of names)
				if (RECORD_NAME.test(name) && !this.#records.has(name) && !this.#damaged.has(name))
					await this.#read(files, name);
		} finally {
			this.#isUnsaved ||= this.#records.size > size;
			if (this.#records.size > size) this.#index();
		}
		if (this.isAvailable) this.#readAtMs = startedMs;
		await this.#save();
		const lost = [...this.#records].flatMap(([name, record]) => (names.has(name) ? [] : [record]));
		// Revocations first, so that no member sees a revoked grant as valid.
		lost.sort((a, b) => Number(b.kind === 'revoke') - Number(a.kind === 'revoke'));
		if (lost.length > 0 && this.#options.getGateState() === 'open') await this.#write(files, lost);
	}

	async #read(files: BackingCalls, name: string): Promise<void> {
		const bytes = await files.read(`${DIRECTORY}/${name}`, MAX_RECORD_BYTES);
		if (bytes === null)
			throw new HekafsError('HEKAFS_MOUNT_LOST', `too few servers have ${DIRECTORY}/${name}`);
		const decoded = decodeJson(bytes, grantRecordSchema, MAX_RECORD_BYTES);
		if (decoded.ok && nameRecord(decoded.value) === name) {
			this.#records.set(name, decoded.value);
			return;
		}
		const {log, self} = this.#options;
		log(`${DIRECTORY}/${name} is damaged, so that grant is unusable`);
		const [, id, kind] = RECORD_NAME.exec(name)!;
		// The name alone proves a revocation.
		if (kind === 'revoke')
			this.#records.set(name, {
				format: 1,
				id: id!,
				kind,
				at: new Date().toISOString(),
				node: self,
				author: '?',
			});
		else this.#damaged.add(name);
	}

	async #write(files: BackingCalls, records: readonly GrantRecord[]): Promise<void> {
		for (const directory of ['.hekafs', DIRECTORY])
			if ((await files.stat(directory)) === null) await files.mkdir(directory, 0o700);
		for (const record of records)
			await files.writeExclusive(`${DIRECTORY}/${nameRecord(record)}`, encodeJson(record), 0o600);
		// `listCached` compares the times, which a node whose clock is behind leaves unchanged (GLUSTER.md G31).
		await files.touch(DIRECTORY, 'mtime');
	}

	#index(): void {
		this.entries = groupRecords(this.#records);
		this.#byKey = new Map(
			this.entries.flatMap(each => (each.redeem ? [[each.redeem.fingerprint, each]] : [])),
		);
		this.changed.emit();
	}

	/** A full disk must not prevent a revocation, so a failure is only logged. */
	async #save(): Promise<void> {
		if (!this.#isUnsaved || this.#filesystem === undefined) return;
		this.#isUnsaved = false;
		const write = async (): Promise<void> => {
			const copy = {
				filesystem: this.#filesystem,
				records: [...this.#records.values()],
				contacts: this.#contacts,
			};
			await replaceFileAsync(this.#file, encodeJson({format: 1, ...copy}));
		};
		await this.#saveLock(write).catch((error: unknown) =>
			this.#options.log(`cannot save ${this.#file}: ${describeErrorInline(error)}`),
		);
	}
}
