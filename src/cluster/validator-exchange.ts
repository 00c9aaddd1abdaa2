/** Keeps this node's knowledge of the other members' validators current, and theirs of this node's. */
import {type PeerValidatorStore} from '../discovery/peer-validator-store.ts';
import {type PeerValidator, toMemberValidators} from '../deploy/validators/peer-validators.ts';
import {type DiscoveryLoop} from '../discovery/discovery-loop.ts';
import {type NodeUuid} from '../membership/ids.ts';
import {type StatusReport} from '../membership/report.ts';
import {withTimeout} from '../system/util/wait.ts';

/** A member that takes longer must not delay a change, so its previous report counts. */
const PEER_POLL_MS = 1000;

/** Dependencies of `ValidatorExchange`. */
export interface ValidatorExchangeOptions {
	/** Undefined if the other members' validators do not bind this node. */
	readonly store: PeerValidatorStore | undefined;
	readonly discovery: Pick<DiscoveryLoop, 'members' | 'pollNodes' | 'reports'>;
	readonly isMember: (node: NodeUuid) => boolean;
	/** Returns this node's validators. */
	readonly listLocal: () => ReadonlyArray<Pick<PeerValidator, 'name' | 'patterns'>>;
	/** Makes a member call `refresh` for this node. May reject. */
	readonly notify: (node: NodeUuid) => Promise<unknown>;
	/** Called when `list` has changed. */
	readonly changed: () => void;
}

const identify = ({name, patterns}: Pick<PeerValidator, 'name' | 'patterns'>): string =>
	JSON.stringify([name, patterns]);

export class ValidatorExchange {
	readonly #options: ValidatorExchangeOptions;
	#local: ReturnType<ValidatorExchangeOptions['listLocal']> = [];
	/** The members that have been notified of `#local`. */
	readonly #notified = new Set<NodeUuid>();

	constructor(options: ValidatorExchangeOptions) {
		this.#options = options;
	}

	/** Lists the other members' validators as they are known. */
	list(): readonly PeerValidator[] {
		return this.#options.store?.list() ?? [];
	}

	/** Polls some members, by default those that are up, and updates `list`. Never rejects. */
	async refresh(nodes?: readonly NodeUuid[]): Promise<void> {
		const {store, discovery} = this.#options;
		if (store === undefined) return;
		const polled =
			nodes ?? discovery.members().flatMap(({uuid, answers}) => (answers === false ? [] : [uuid]));
		if (polled.length > 0) await withTimeout(discovery.pollNodes(polled), PEER_POLL_MS, () => undefined);
		this.handleDiscovery();
	}

	/** Call after each round of polls. */
	handleDiscovery(): void {
		this.#update([]);
	}

	/** Call after this node's validators have been loaded, and after each change of them. */
	handleLocalChange(): void {
		const before = this.#local;
		this.#local = this.#options.listLocal();
		this.#notified.clear();
		const names = new Set(this.#local.map(({name}) => name));
		this.#update(before.map(({name}) => name).filter(name => !names.has(name)));
	}

	#update(removedHere: readonly string[]): void {
		const {store, discovery, isMember, changed, notify} = this.#options;
		const reports = discovery.reports();
		if (store?.update(reports, isMember, removedHere) === true) changed();
		void store?.save();
		// The next routine poll can be a minute away. It remains the fallback, as for version 0.6.0, which ignores this.
		for (const {node} of reports.filter(each => this.#mustNotify(each))) {
			this.#notified.add(node.uuid);
			notify(node.uuid).catch(() => undefined);
		}
	}

	#mustNotify(report: StatusReport): boolean {
		if (this.#local.length === 0 || this.#notified.has(report.node.uuid)) return false;
		const present = new Set(toMemberValidators(report).validators.map(identify));
		return this.#local.some(each => !present.has(identify(each)));
	}
}
