/**
 * One member's copy of the roster. Pure.
 *
 * Only the member that a machine is connected to changes its entry, apart from `forget`. Copies merge by the higher
 * version, so the members converge in whatever order they exchange entries, and no entry needs the bricks.
 */
import {createHash} from 'node:crypto';
import {isDeepStrictEqual} from 'node:util';
import {type NodeUuid} from '../../membership/ids.ts';
import {FOLLOWERS_PER_GRANT_MAX} from '../feed/follower-hub.ts';
import {type RosterEntry} from './protocol.ts';

/** A member that was off for longer can bring back a follower that has left. */
const DEPARTED_MS = 30 * 86_400_000;

/** What the roster needs to know of the cluster. */
export interface RosterContext {
	/** Whether a member is not known to be down. */
	readonly isUp: (member: NodeUuid) => boolean;
	readonly isMember: (node: NodeUuid) => boolean;
	/** Returns undefined for a grant that is revoked or unknown. */
	readonly findGrant: (id: string) => RosterGrant | undefined;
}

interface RosterGrant {
	readonly name: string;
	readonly hasExpired: boolean;
	/** A follower leaves the roster after this time without contact. */
	readonly forgetAfterMs: number | undefined;
}

const ABSENT_TEXT_CHARS = 100;

/** The hub limits the reports of connected followers only. Without this, a holder could fill the roster over time. */
const shorten = (entry: Omit<RosterEntry, 'version'>): Omit<RosterEntry, 'version'> => ({
	...entry,
	release: entry.release?.slice(0, ABSENT_TEXT_CHARS) ?? null,
	problem: entry.problem?.slice(0, ABSENT_TEXT_CHARS) ?? null,
	hooks: [],
	directories: entry.directories.map(({lag, ...rest}) => ({
		...rest,
		lag: lag && {...lag, cause: lag.cause.slice(0, ABSENT_TEXT_CHARS)},
	})),
});

export class Roster {
	/** Counts the changes, apart from those of `contactMs`. */
	revision = 0;
	readonly #context: RosterContext;
	readonly #entries = new Map<NodeUuid, RosterEntry>();
	readonly #unsent = new Set<NodeUuid>();

	constructor(context: RosterContext) {
		this.#context = context;
	}

	/** Includes the machines that have left. */
	get all(): RosterEntry[] {
		return [...this.#entries.values()];
	}

	/** Equal on two members that have the same versions. */
	get digest(): string {
		const versions = this.all.map(({id, version, member}) => `${id} ${version} ${member}`);
		return createHash('sha256').update(versions.sort().join()).digest('base64');
	}

	get(id: NodeUuid): RosterEntry | undefined {
		return this.#entries.get(id);
	}

	/** Whether the machine is connected to a member that is up. */
	isPresent({presence, member}: Pick<RosterEntry, 'presence' | 'member'>): boolean {
		return presence === 'connected' && this.#context.isUp(member);
	}

	/** Whether the machine has not left the roster, and its grant or membership has not ended. */
	isListed({id, grant, presence}: RosterEntry): boolean {
		if (presence === 'stopped' || presence === 'forgotten') return false;
		return grant === null ? this.#context.isMember(id) : this.#context.findGrant(grant) !== undefined;
	}

	/** Adds the entries of another member, or of the disk. */
	merge(entries: readonly RosterEntry[], nowMs: number): void {
		for (const entry of entries) {
			const own = this.#entries.get(entry.id);
			const order =
				own === undefined ? 1 : entry.version - own.version || entry.member.localeCompare(own.member);
			if (order === 0) own!.contactMs = Math.max(own!.contactMs, entry.contactMs);
			if (order > 0 && (own !== undefined || !this.#hasExpired(entry, nowMs))) {
				this.#entries.set(entry.id, {...entry});
				this.revision++;
			}
			if (order !== 0 && own !== undefined) this.#inheritDeployments(order > 0 ? own : entry, nowMs);
		}
	}

	/** Records all machines that a member sees now. Those that it no longer lists are lost. */
	observe(member: NodeUuid, seen: ReadonlyArray<Omit<RosterEntry, 'version'>>, nowMs: number): void {
		const ids = new Set(seen.map(({id}) => id));
		for (const entry of this.#entries.values())
			if (entry.member === member && entry.presence === 'connected' && !ids.has(entry.id))
				this.#put({...entry, presence: 'lost'}, nowMs);
		const added = seen.filter(({id}) => !this.#entries.has(id));
		for (const entry of seen) if (this.#isNews(entry)) this.#put(entry, nowMs);
		// A machine that was reinstalled, or a container with a new volume, has a new ID.
		const successors = new Set(
			added.filter(each => this.isPresent(each)).map(({grant, name}) => `${grant} ${name}`),
		);
		for (const entry of successors.size > 0 ? this.all : [])
			if (entry.presence === 'lost' && successors.has(`${entry.grant} ${entry.name}`))
				this.#put({...entry, presence: 'stopped'}, nowMs);
	}

	/** Advances the last contact of the machines that are connected to a member that has just responded. */
	confirm(hasResponded: (member: NodeUuid) => boolean, nowMs: number): void {
		for (const entry of this.#entries.values())
			if (entry.presence === 'connected' && hasResponded(entry.member)) entry.contactMs = nowMs;
	}

	forget(entry: RosterEntry, nowMs: number): void {
		this.#put({...entry, presence: 'forgotten'}, nowMs);
	}

	/** Removes entries by rules that give the same result on all members. */
	prune(nowMs: number): void {
		const {size} = this.#entries;
		for (const entry of this.all) if (this.#hasExpired(entry, nowMs)) this.#entries.delete(entry.id);
		// A holder chooses the identities of its followers.
		for (const entries of Map.groupBy(this.all, ({grant}) => grant).values()) {
			const absent = entries.filter(({presence}) => presence !== 'connected');
			absent.sort((a, b) => Number(this.isListed(a)) - Number(this.isListed(b)) || a.version - b.version);
			for (const {id} of absent.slice(0, -FOLLOWERS_PER_GRANT_MAX)) this.#entries.delete(id);
		}
		this.revision += size - this.#entries.size;
	}

	/** Returns the entries that this member has changed since the last call. */
	takeUnsent(): RosterEntry[] {
		const entries = [...this.#unsent].flatMap(id => this.#entries.get(id) ?? []);
		this.#unsent.clear();
		return entries;
	}

	/** A new member can observe a follower that is behind before it has heard what that follower runs. */
	#inheritDeployments(older: RosterEntry, nowMs: number): void {
		const entry = this.#entries.get(older.id)!;
		const directories = entry.directories.map(each => ({
			...each,
			deployment:
				each.deployment ?? older.directories.find(({path}) => path === each.path)?.deployment ?? null,
		}));
		this.#put({...entry, directories}, nowMs);
	}

	#hasExpired(entry: RosterEntry, nowMs: number): boolean {
		if (this.isPresent(entry)) return false;
		const forgetAfterMs =
			entry.grant === null ? undefined : this.#context.findGrant(entry.grant)?.forgetAfterMs;
		if (nowMs - entry.contactMs > (forgetAfterMs ?? Infinity)) return true;
		return !this.isListed(entry) && nowMs - entry.version > DEPARTED_MS;
	}

	/** The former member of a follower notices late that it has gone, and remembers it for minutes. */
	#isNews({id, member, connectedMs, presence}: Omit<RosterEntry, 'version'>): boolean {
		const known = this.#entries.get(id);
		if (known === undefined || connectedMs > known.connectedMs) return true;
		if (presence === 'connected') return known.member === member || !this.isPresent(known);
		return known.member === member && known.presence === 'connected';
	}

	#put(given: Omit<RosterEntry, 'version'>, nowMs: number): void {
		const state = given.presence === 'connected' ? given : shorten(given);
		const known = this.#entries.get(state.id);
		if (
			known !== undefined &&
			isDeepStrictEqual(known, {...state, version: known.version, contactMs: known.contactMs})
		)
			return;
		const entry = {...state, version: Math.max(nowMs, (known?.version ?? 0) + 1)};
		if (known === undefined && this.#hasExpired(entry, nowMs)) return;
		this.#entries.set(entry.id, entry);
		this.#unsent.add(entry.id);
		this.revision++;
	}
}
