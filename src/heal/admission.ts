/** The addresses that this node's brick admits: those of the members of the cluster and of the config servers. */
import {lookup} from 'node:dns/promises';
import {readFileSync} from 'node:fs';
import {setTimeout as delay} from 'node:timers/promises';
import {isDeepStrictEqual} from 'node:util';
import * as z from 'zod';
import {type Epoch, type NodeUuid} from '../membership/ids.ts';
import {type ServerSet} from '../membership/server-set.ts';
import {replaceFile} from '../replace-file.ts';

/** How often names are resolved, besides at once for a new name: the loop asks every second, and a cluster may have a hundred names. */
const RESOLVE_MS = 10_000;

interface NamedAddressesOptions {
	/** IPv4 addresses of a name; none when it does not resolve. */
	readonly resolve?: (name: string) => Promise<readonly string[]>;
	readonly nowMs?: () => number;
	/** Makes the rest between two lookups this long for each name, if that is longer than RESOLVE_MS. */
	readonly perNameMs?: number;
	/** Keeps the addresses for the next start. */
	readonly file?: string;
}

/** A silent name server holds nobody up for longer who knows all addresses from before. */
const SILENT_MS = 2000;

/** A name server may give some of several addresses in turn. After this time another machine may have the address. */
const FORMER_MS = 600_000;

const FORMER = z.record(z.string(), z.array(z.string()));

const readFormer = (file: string | undefined): ReadonlyMap<string, readonly string[]> => {
	try {
		return new Map(
			file === undefined ? [] : Object.entries(FORMER.parse(JSON.parse(readFileSync(file, 'utf8')))),
		);
	} catch {
		// The first start, or a damaged disk: names have to resolve.
		return new Map();
	}
};

const resolveName = async (name: string): Promise<readonly string[]> =>
	(await lookup(name, {all: true, family: 4}).catch(() => [])).map(({address}) => address);

/** Resolves the names of machines to the IPv4 addresses by which their connections are recognised. */
export class NamedAddresses {
	readonly #o: NamedAddressesOptions & Required<Omit<NamedAddressesOptions, 'file'>>;
	/**
	 * The addresses of each name, and when each was last found: a member whose name can't be resolved for a moment is still a member.
	 */
	readonly #known = new Map<string, ReadonlyMap<string, number>>();
	/** Lookups under way, one for each name: few run at once, and a silent name server holds up each of them for seconds. */
	readonly #asking = new Map<string, Promise<void>>();
	/**
	 * The addresses of the names before this process began. They hold for names that don't resolve, as on a machine that starts before its
	 * name server.
	 */
	#former: ReadonlyMap<string, readonly string[]>;
	#names: readonly string[] = [];
	#look: {readonly names: string; readonly atMs: number; readonly done: Promise<void>} | undefined;
	#first: Promise<void> | undefined;

	constructor(options: NamedAddressesOptions = {}) {
		this.#o = {resolve: resolveName, nowMs: () => performance.now(), perNameMs: 0, ...options};
		this.#former = readFormer(options.file);
	}

	/** The addresses known so far, without waiting for a name server. */
	get latest(): ReadonlySet<string> {
		return new Set([...this.#known.keys(), ...this.#names].flatMap(name => this.#addressesOf(name)));
	}

	/** The addresses as a new lookup finds them. Waits for it, for SILENT_MS at most if each name has an address already. */
	async anew(all: readonly string[]): Promise<ReadonlySet<string>> {
		this.#look = undefined;
		const done = this.#lookUp(all);
		const areKnown = all.every(name => this.#addressesOf(name).length > 0);
		await (areKnown ? Promise.race([done, delay(SILENT_MS)]) : done);
		return this.latest;
	}

	#addressesOf(name: string): readonly string[] {
		const known = this.#known.get(name);
		return known === undefined || known.size === 0 ? (this.#former.get(name) ?? []) : [...known.keys()];
	}

	/**
	 * The addresses found so far; new ones are looked up in the background. Only the first lookup is waited for, if a name has no address yet.
	 */
	async of(all: readonly string[]): Promise<ReadonlySet<string>> {
		void this.#lookUp(all);
		if (all.some(name => this.#addressesOf(name).length === 0)) await this.#first;
		return this.latest;
	}

	async #lookUp(all: readonly string[]): Promise<void> {
		const names = [...new Set(all)].toSorted();
		const atMs = this.#o.nowMs();
		this.#names = names;
		const restMs = Math.max(RESOLVE_MS, names.length * this.#o.perNameMs);
		if (this.#look?.names !== names.join() || atMs - this.#look.atMs >= restMs)
			this.#look = {names: names.join(), atMs, done: this.#resolve(names)};
		this.#first ??= this.#look.done;
		return this.#look.done;
	}

	async #resolve(names: readonly string[]): Promise<void> {
		await Promise.all(names.map(async name => this.#ask(name)));
		// A later lookup may be about other names.
		if (this.#look?.names !== names.join()) return;
		for (const name of this.#known.keys()) if (!names.includes(name)) this.#known.delete(name);
		this.#keep(names);
	}

	#keep(names: readonly string[]): void {
		const {file} = this.#o;
		const now = new Map(names.map(name => [name, this.#addressesOf(name)]));
		if (file === undefined || isDeepStrictEqual(now, this.#former)) return;
		try {
			replaceFile(file, JSON.stringify(Object.fromEntries(now)));
			this.#former = now;
		} catch {
			// A full disk. Without the file, names have to resolve at the next start.
		}
	}

	async #ask(name: string): Promise<void> {
		const asked =
			this.#asking.get(name) ??
			this.#o.resolve(name).then(found => {
				const nowMs = this.#o.nowMs();
				const before = [...(this.#known.get(name) ?? [])];
				const kept = found.length === 0 ? before : before.filter(([, atMs]) => nowMs - atMs < FORMER_MS);
				this.#known.set(name, new Map([...kept, ...found.map(address => [address, nowMs] as const)]));
				this.#asking.delete(name);
			});
		this.#asking.set(name, asked);
		return asked;
	}
}

/** How long each server waits for the one before it to restart its brick: a second, and some more until clients are connected again. */
const STAGGER_MS = 8000;
const LOCAL = '127.0.0.1';

const withLocal = (addresses: ReadonlySet<string>): readonly string[] =>
	[...new Set([LOCAL, ...addresses])].toSorted();

export interface AdmissionOptions extends NamedAddressesOptions {
	readonly self: NodeUuid;
	/** Names or addresses of the members; undefined while they are not known. */
	readonly members: () => readonly string[] | undefined;
}

export class Admission {
	readonly #o: AdmissionOptions & {readonly nowMs: () => number};
	readonly #addresses: NamedAddresses;
	#members: readonly string[] = [];
	#admitted: {readonly epoch: Epoch; readonly addresses: readonly string[]} | undefined;
	/** When the brick was started, or last known to admit whom it ought to. */
	#upToDateMs = -Infinity;
	/** When the servers last began to restart their bricks, one after the other. */
	#roundMs = -Infinity;

	constructor(options: AdmissionOptions) {
		this.#o = {nowMs: () => performance.now(), ...options};
		this.#addresses = new NamedAddresses(options);
	}

	/** The addresses to admit for a brick that is about to be started. */
	async start(set: ServerSet): Promise<readonly string[]> {
		const addresses = withLocal(await this.#addresses.anew(this.#names(set)));
		// All bricks are started anew for another set: all servers count from the next change of members.
		if (this.#admitted?.epoch !== set.epoch) this.#roundMs = -Infinity;
		this.#admitted = {epoch: set.epoch, addresses};
		this.#upToDateMs = this.#o.nowMs();
		return addresses;
	}

	/**
	 * The addresses that the running brick should admit. When members change, every brick has to be restarted; the servers do that one
	 * after the other, so that the filesystem keeps its quorum, and locks their holders. Each does it once in a round: if members change again
	 * meanwhile, whoever had his turn waits for the next round.
	 */
	async now(set: ServerSet): Promise<readonly string[]> {
		const wanted = withLocal(await this.#addresses.of(this.#names(set)));
		const admitted = this.#admitted;
		if (admitted?.epoch !== set.epoch) return wanted;
		const nowMs = this.#o.nowMs();
		if (admitted.addresses.join() === wanted.join()) {
			// A brick that need not restart in this round gives up its turn in it.
			this.#upToDateMs = nowMs;
			return wanted;
		}
		if (nowMs - this.#roundMs >= set.servers.length * STAGGER_MS) this.#roundMs = nowMs;
		const place = set.servers.findIndex(({uuid}) => uuid === this.#o.self);
		const isTurn = this.#upToDateMs <= this.#roundMs && nowMs - this.#roundMs >= place * STAGGER_MS;
		return isTurn ? wanted : admitted.addresses;
	}

	#names(set: ServerSet): readonly string[] {
		this.#members = this.#o.members() ?? this.#members;
		return [...this.#members, ...set.servers.map(({address}) => address)];
	}
}
