/** Publishes the control loop's decisions as the status report, the sentinel files and the metrics. */
import os from 'node:os';
import {isDeepStrictEqual} from 'node:util';
import {type Decision} from '../heal/decide.ts';
import {type Journal} from '../journal/journal.ts';
import {type Loop} from '../heal/controller.ts';
import {type Node} from '../heal/controller-state.ts';
import {type Generation} from '../membership/ids.ts';
import {sentinelTexts} from '../membership/report-text.ts';
import {type Member, type StatusReport} from '../membership/report.ts';
import {hasServer} from '../membership/server-set.ts';
import {type Overlay} from '../overlay/overlay.ts';
import {repeat} from '../util/repeat.ts';
import {VERSION} from '../version.ts';
import {Metrics, type Moment, Refusals, refusedOf, type RequestFigures} from './metrics.ts';

interface ReportSource {
	readonly node: Node;
	readonly loop: Loop;
	readonly backend: 'gluster' | 'local';
	readonly mountpoint: string;
	/** `Keyring.digest`. */
	readonly keyring?: () => string;
	readonly members: () => readonly Member[];
	readonly copy: () => StatusReport['copy'];
	readonly plugins: () => StatusReport['plugins'];
	readonly clocks: () => StatusReport['clocks'];
	/** When the gate last changed its state. */
	readonly gateSince: Date;
}

/** Builds this node's status report from the state of the control loop. */
export const makeReport = ({
	node,
	loop,
	backend,
	mountpoint,
	keyring,
	members,
	copy,
	plugins,
	clocks,
	gateSince,
}: ReportSource): StatusReport => {
	const {decision, heals} = loop;
	// A set is reported only once the filesystem records it, so not during bootstrap or while it is pending.
	const set = node.state === undefined || node.state.founding ? null : node.state.set;
	const brick = node.state?.brick ?? null;
	const up =
		node.look?.kind === 'seen'
			? node.look.view.up
			: node.look?.kind === 'failed'
				? node.look.reachable
				: undefined;
	return {
		format: 2,
		version: VERSION,
		node: {uuid: node.self, hostname: os.hostname()},
		time: new Date().toISOString(),
		backend,
		filesystemId: node.state?.filesystemId ?? null,
		set,
		closed: node.state?.closed ?? 0,
		keyring: keyring?.(),
		acting: node.acting,
		serving: set !== null && hasServer(set, node.self),
		brick:
			brick === null || set === null
				? null
				: {running: !node.problems.has('brick'), port: brick.port, epoch: set.epoch},
		gate: {
			state: decision.gate,
			generation: node.current?.generation ?? (0 as Generation),
			since: gateSince.toISOString(),
		},
		verdict: decision.verdict,
		health: decision.health,
		reasons: decision.reasons,
		servers: (set?.servers ?? []).map(({uuid, address}) => ({uuid, address, up: up?.has(uuid) ?? false})),
		members: members(),
		heals: heals === undefined ? null : {pending: heals.pending, splitBrain: heals.splitBrain},
		copy: copy(),
		plugins: plugins(),
		clocks: clocks(),
		mountpoint,
	};
};

/** Refresh interval of `.hekafs/metrics`, which costs more than all other sentinel files together. */
const METRICS = {everyMs: 10_000};
/** Refresh interval of the other sentinel files while the decision does not change. */
const TEXTS = {everyMs: 2000};
const NO_REQUESTS: RequestFigures = {
	workers: 0,
	inFlight: 0,
	queued: 0,
	overdueAnswered: 0,
	requests: 0,
	refused: 0,
	nodes: 0,
	handles: 0,
	switches: 0,
};

const METRICS_KEPT_MS = 1000;

/** Keeps the sentinel files up to date, and serves the status report and the metrics. */
export class Reporter {
	readonly #source: Omit<ReportSource, 'gateSince'>;
	readonly #overlay: () => Overlay | undefined;
	readonly #journal: Pick<Journal, 'version' | 'figures'>;
	readonly #rejected: () => string;
	readonly #figures = new Metrics();
	readonly #refusals = new Refusals();
	#gateSince = new Date();
	#gateState = 'refusing';
	#metrics = '';
	#taken: Promise<string> = Promise.resolve('');
	#takenMs = -Infinity;
	#decision: Decision | undefined;
	#ends: ReadonlyArray<() => void> = [];

	/**
	 * @param overlay Returns undefined until the overlay is mounted.
	 * @param rejected Returns the content of `.hekafs/rejected`.
	 */
	constructor(
		source: Omit<ReportSource, 'gateSince'>,
		overlay: () => Overlay | undefined,
		journal: Pick<Journal, 'version' | 'figures'>,
		rejected: () => string,
	) {
		this.#source = source;
		this.#overlay = overlay;
		this.#journal = journal;
		this.#rejected = rejected;
	}

	/** Builds the current status report, including the fields that only root may see. */
	report(): StatusReport {
		return makeReport({...this.#source, gateSince: this.#gateSince});
	}

	/**
	 * Returns the Prometheus text. It is cached for a second, so that frequent scrapes cannot keep this process busy.
	 */
	async metrics(): Promise<string> {
		const nowMs = performance.now();
		if (nowMs - this.#takenMs >= METRICS_KEPT_MS) {
			this.#takenMs = nowMs;
			this.#taken = this.#figures.text(this.#moment());
		}
		return this.#taken;
	}

	/** Starts refreshing the sentinel files periodically. */
	start(): void {
		const renew = async (): Promise<void> => {
			this.#metrics = await this.metrics();
		};
		const {node} = this.#source;
		this.#ends = [repeat(node.paced(METRICS), renew), repeat(node.paced(TEXTS), () => this.publish())];
		void renew().then(() => this.publish());
	}

	/** Stops the periodic refresh. */
	stop(): void {
		for (const end of this.#ends) end();
	}

	/** Publishes the decision if it has changed. Called after each tick of the control loop. */
	decided(decision: Decision): void {
		if (isDeepStrictEqual(decision, this.#decision)) return;
		this.#decision = decision;
		this.#refusals.note(refusedOf(this.#overlay()?.tallied() ?? []), decision);
		if (decision.gate !== this.#gateState) this.#gateSince = new Date();
		this.#gateState = decision.gate;
		this.publish();
	}

	/**
	 * Refreshes the content of the sentinel files. Whether `healthy` exists is independent of this, because the overlay
	 * reads the gate.
	 */
	publish(): void {
		const version = `${this.#journal.version}\n`;
		const texts = {...sentinelTexts(this.report()), version, metrics: this.#metrics};
		this.#overlay()?.publish({...texts, rejected: this.#rejected()});
	}

	#moment(): Moment {
		const overlay = this.#overlay();
		const tallied = overlay?.tallied() ?? [];
		this.#refusals.note(refusedOf(tallied), this.#source.loop.decision);
		return {
			report: this.report(),
			fuse: overlay?.stats() ?? NO_REQUESTS,
			tallied,
			refusals: this.#refusals.counts,
			journal: this.#journal.figures,
		};
	}
}
