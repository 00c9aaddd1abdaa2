/** Creates, lists and revokes grants, and tells their holders where the members are. */
import {createHash, randomBytes} from 'node:crypto';
import {type ControlRequest} from '../cluster/api/control-endpoints.ts';
import {type ControlContext, type ControlResult} from '../cluster/api/control.ts';
import {type GrantContact, type GrantRow} from '../cluster/api/grants-protocol.ts';
import {type Service} from '../cluster/api/routes.ts';
import {type NodeUuid} from '../membership/ids.ts';
import {displayPath} from '../system/util/display-path.ts';
import {HekafsError} from '../system/errors.ts';
import {TaskEvent} from '../system/util/tasks.ts';
import {type Credential, formatGrantToken, type GrantToken} from './credential.ts';
import {type GrantContext} from './endpoints.ts';
import {KeyError} from './exchange.ts';
import {type Applicant} from './gateway.ts';
import {isNormalPath} from './grant.ts';
import {type PrivateReads} from './private-reads.ts';
import {type MemberContact, type SessionUpdate} from './protocol.ts';
import {chooseFormat, describeGrant, getExpiryMs, getGrantState, type GrantEntry} from './records.ts';
import {CURRENT_FOR_MS, type GrantRegistry} from './registry.ts';

/** A terminal accepts lines of up to 4 KiB. */
const MEMBERS_IN_TOKEN = 6;

type Contacts = Readonly<Record<string, GrantContact>>;

export interface GrantServiceOptions {
	readonly self: NodeUuid;
	readonly mountpoint: string;
	readonly registry: GrantRegistry;
	readonly reads: Pick<PrivateReads, 'addCommand'>;
	/** All members, including this one. */
	readonly listMembers: () => readonly MemberContact[];
	/** See `Gateway.listContacts`. */
	readonly listContacts: () => Contacts;
	/** Sends `/v1/peer/grants`. */
	readonly askPeer: (peer: NodeUuid) => Promise<{readonly contacts: Contacts}>;
}

const hashSecret = (secret: string): string => createHash('sha256').update(secret).digest('hex');

const isUsable = (entry: GrantEntry): boolean =>
	['pending', 'active'].includes(getGrantState(entry, Date.now()));

/** The methods also throw as those of `GrantRegistry`. */
export class GrantService implements Service<'grants'> {
	readonly #options: GrantServiceOptions;
	readonly #membersChanged = new TaskEvent();
	#members: readonly MemberContact[] = [];

	constructor(options: GrantServiceOptions) {
		this.#options = options;
	}

	/** @throws HekafsError HEKAFS_USAGE for an invalid directory or expiry; HEKAFS_REFUSED if the name is taken. */
	async create(
		{grant: spec, author, ttlMs}: ControlRequest<'/v1/grant-create'>,
		{line}: ControlContext,
	): Promise<ControlResult> {
		const {registry, mountpoint} = this.#options;
		const directories = [...spec.read, ...spec.deploy, ...spec.review];
		const invalid = directories.find(path => !isNormalPath(path) || /^\.(hekafs|meta)(\/|$)/.test(path));
		if (invalid !== undefined || directories.length === 0)
			throw new HekafsError('HEKAFS_USAGE', `cannot grant access to ${displayPath(invalid ?? '')}`, {
				remedy: `Name directories below ${mountpoint}. Only members have access to the whole tree.`,
			});
		const {grantExpiresAt = null} = spec;
		const endMs = grantExpiresAt === null ? Infinity : Date.parse(grantExpiresAt);
		if (endMs <= Date.now())
			throw new HekafsError('HEKAFS_USAGE', `the expiry ${grantExpiresAt!} is not in the future`);
		await registry.sync();
		if (registry.entries.some(entry => entry.grant.name === spec.name && isUsable(entry)))
			throw new HekafsError('HEKAFS_REFUSED', `the grant ${spec.name} already exists`, {
				remedy: `Choose another name, or first run: hfs_config grant revoke ${spec.name}`,
			});
		const [id, secret] = [randomBytes(8).toString('hex'), randomBytes(16).toString('base64url')];
		const expiresAt = new Date(Math.min(Date.now() + ttlMs, endMs)).toISOString();
		await registry.add({
			...this.#stamp(id),
			kind: 'create',
			format: chooseFormat(spec),
			...spec,
			author,
			tokenHash: hashSecret(secret),
			expiresAt,
		});
		void this.#askPeers();
		line(
			JSON.stringify({
				token: formatGrantToken({id, secret, members: this.#listFirstContacts()}),
				expiresAt,
				grantExpiresAt,
			}),
		);
		return {text: ''};
	}

	/**
	 * Binds a key to a token's grant. The same key may present the token again, as after a lost response.
	 * @throws KeyError HEKAFS_UNAUTHENTICATED
	 */
	async redeem(
		{id, secret}: Omit<GrantToken, 'members'>,
		{fingerprint, machine, address}: Applicant,
	): Promise<Pick<Credential, 'name' | 'members'>> {
		const {registry} = this.#options;
		const refusal = (problem: string): KeyError =>
			new KeyError('HEKAFS_UNAUTHENTICATED', problem, {
				remedy: 'Ask an administrator to revoke the grant, and to create a new one.',
			});
		const find = (): GrantEntry => {
			const entry = registry.entries.find(({grant}) => grant.id === id);
			if (entry?.create.tokenHash === hashSecret(secret)) return entry;
			throw refusal('the token was not issued by this cluster');
		};
		await registry.refresh();
		if (getGrantState(find(), Date.now()) === 'pending') {
			if (registry.findByKey(fingerprint) !== undefined) throw refusal('the key belongs to another grant');
			await registry.add({
				...this.#stamp(id),
				kind: 'redeem',
				author: `${machine} (${address})`,
				fingerprint,
			});
			void this.#askPeers();
		}
		const {grant, create, redeem, revoke} = find();
		if (revoke !== undefined) throw refusal(`the grant ${grant.name} was revoked`);
		if (redeem === undefined) throw refusal(`the token expired at ${create.expiresAt}`);
		if (redeem.fingerprint !== fingerprint) throw refusal(`the token was already used at ${redeem.at}`);
		return {name: grant.name, members: this.#listFirstContacts()};
	}

	/**
	 * Revokes all grants of a name, so that no holder of that name keeps access or files. Earlier ones may have expired, and
	 * two members may have created it at once.
	 * @throws HekafsError HEKAFS_USAGE
	 */
	async revoke(request: ControlRequest<'/v1/grant-revoke'>): Promise<ControlResult> {
		return this.#revoke(request, 'grant', () => true);
	}

	/** Like `revoke`, but spares a new grant that has the name of an expired one. */
	async revokeExpired(request: ControlRequest<'/v1/grant-revoke'>): Promise<ControlResult> {
		return this.#revoke(request, 'expired grant', entry => getExpiryMs(entry) <= Date.now());
	}

	/** Without quorum, lists this member's copy. */
	async list({line}: ControlContext): Promise<ControlResult> {
		const [own, {answers}] = await Promise.all([this.#syncIfPossible(), this.#askPeers()]);
		for (const entry of this.#options.registry.entries) {
			const {id, owners} = entry.grant;
			const contacts = [own, ...answers].flatMap(all => all[id] ?? []);
			const latest = contacts
				.toSorted((a, b) => a.connections - b.connections || a.at.localeCompare(b.at))
				.at(-1);
			const connections = contacts.reduce((sum, each) => sum + each.connections, 0);
			const row: GrantRow = {
				...describeGrant(entry),
				state: getGrantState(entry, Date.now()),
				owners,
				createdAt: entry.create.at,
				redeemedAt: entry.redeem?.at ?? null,
				forgetAfterMs: entry.create.forgetAfterMs,
				lastContact: latest === undefined ? null : {...latest, connections},
			};
			line(JSON.stringify(row));
		}
		return {text: ''};
	}

	async recordRead(read: ControlRequest<'/v1/record-read'>): Promise<ControlResult> {
		await this.#options.reads.addCommand(read);
		return {text: ''};
	}

	/** Handles `/v1/peer/grants`. */
	async sync(): Promise<{contacts: Contacts}> {
		await this.#options.registry.refresh();
		return {contacts: this.#options.listContacts()};
	}

	/** Handles `/v1/peer/grant-contacts`. */
	async addContacts({contacts}: {readonly contacts: Contacts}): Promise<object> {
		await this.#options.registry.mergeContacts(contacts);
		return {};
	}

	/** Sends the members to all sessions, if they have changed. */
	updateMembers(): void {
		const members = this.#options.listMembers();
		if (JSON.stringify(members) === JSON.stringify(this.#members)) return;
		this.#members = members;
		this.#membersChanged.emit();
	}

	/** Handles `/v1/grant/session`. */
	async *streamSession({grant, signal}: GrantContext): AsyncGenerator<string> {
		this.updateMembers();
		let wake = (): void => undefined;
		const unsubscribe = this.#membersChanged.subscribe(() => wake());
		signal.addEventListener('abort', () => wake(), {once: true});
		try {
			while (!signal.aborted) {
				const woken = new Promise<void>(resolve => (wake = resolve));
				const update: SessionUpdate = {grant, mountpoint: this.#options.mountpoint, members: this.#members};
				yield `${JSON.stringify(update)}\n`;
				await woken;
			}
		} finally {
			unsubscribe();
		}
	}

	async #revoke(
		{name, author}: ControlRequest<'/v1/grant-revoke'>,
		noun: string,
		isSelected: (entry: GrantEntry) => boolean,
	): Promise<ControlResult> {
		const {registry} = this.#options;
		await registry.sync();
		const named = registry.entries.filter(entry => entry.grant.name === name && isSelected(entry));
		if (named.length === 0)
			throw new HekafsError('HEKAFS_USAGE', `there is no ${noun} ${name}`, {
				remedy: 'See `hfs_config grant list`.',
			});
		// The last one again, in case an earlier attempt was interrupted.
		for (const {grant} of named.filter(entry => entry.revoke === undefined || entry === named.at(-1)))
			await registry.add({...this.#stamp(grant.id), kind: 'revoke', author});
		const {silent} = await this.#askPeers();
		const held = named.filter(({redeem, revoke}) => redeem !== undefined && revoke === undefined).length;
		const what = held > 1 ? `${held} ${noun}s named` : `the ${noun}`;
		const delay = ` No answer from ${silent.join(', ')}, where it stops working within ${CURRENT_FOR_MS / 1000} s.`;
		return {text: `Revoked ${what} ${name}.${silent.length > 0 ? delay : ''}`};
	}

	#stamp(id: string) {
		return {format: 1, id, at: new Date().toISOString(), node: this.#options.self} as const;
	}

	/** This member, which may be the only one that the holder can reach, and the config servers. */
	#listFirstContacts(): readonly MemberContact[] {
		const {self, listMembers} = this.#options;
		const members = listMembers();
		const servers = members.filter(({node, isServer}) => isServer && node !== self);
		return [...members.filter(({node}) => node === self), ...servers].slice(0, MEMBERS_IN_TOKEN);
	}

	async #syncIfPossible(): Promise<Contacts> {
		await this.#options.registry.sync().catch((error: unknown) => {
			if (!(error instanceof HekafsError)) throw error;
		});
		return this.#options.listContacts();
	}

	/** Has the other members read the grants. Never rejects. */
	async #askPeers(): Promise<{readonly answers: readonly Contacts[]; readonly silent: readonly string[]}> {
		const {self, listMembers, askPeer} = this.#options;
		const peers = listMembers().filter(({node}) => node !== self);
		const results = await Promise.allSettled(peers.map(async ({node}) => askPeer(node as NodeUuid)));
		return {
			answers: results.flatMap(each => (each.status === 'fulfilled' ? [each.value.contacts] : [])),
			silent: peers.flatMap(({addresses}, i) => (results[i]!.status === 'rejected' ? [addresses[0]!] : [])),
		};
	}
}
