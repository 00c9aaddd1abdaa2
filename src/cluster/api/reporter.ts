/** Publishes the control loop's decisions as the status report, the sentinel files and the metrics. */
import os from 'node:os';
import {isDeepStrictEqual} from 'node:util';
import {type ControllerDecision} from '../../heal/decide.ts';
import {type Journal} from '../../store/journal/journal.ts';
import {type Controller} from '../../heal/controller.ts';
import {type ControllerState} from '../../heal/controller-state.ts';
import {type Generation} from '../../membership/ids.ts';
import {renderSentinels} from '../../membership/report-text.ts';
import {type StatusReport} from '../../membership/report.ts';
import {hasServer} from '../../membership/server-set.ts';
import {type Overlay} from '../../overlay/overlay.ts';
import {VERSION} from '../../system/version.ts';
import {
	Metrics,
	type MetricsSnapshot,
	RefusalCounter,
	countRefused,
	type OverlayRequestStats,
} from './metrics.ts';
import {listConnected} from '../../heal/probe.ts';

interface ReportSource {
	readonly node: ControllerState;
	readonly loop: Controller;
	readonly backend: 'gluster' | 'local';
	readonly mountpoint: string;
	/** Returns the fields that other parts than the control loop provide. */
	readonly details: () => Pick<
		StatusReport,
		| 'keyring'
		| 'members'
		| 'mirror'
		| 'plugins'
		| 'clocks'
		| 'scrub'
		| 'history'
		| 'writers'
		| 'backupAsOf'
		| 'formerMembers'
		| 'grantExpiries'
		| 'fleet'
	>;
	/** When the write gate last changed its state. */
	readonly gateSince: Date;
}

/** Builds this node's status report from the state of the control loop. */
export const buildStatusReport = ({
	node,
	loop,
	backend,
	mountpoint,
	details,
	gateSince,
}: ReportSource): StatusReport => {
	const {decision, heals} = loop;
	// A server set is reported only once the filesystem records it, so not during bootstrap or while it is pending.
	const set = node.state === undefined || node.state.founding ? null : node.state.set;
	const brick = node.state?.brick ?? null;
	const up = listConnected(node.probe);
	return {
		format: 2,
		version: VERSION,
		node: {uuid: node.self, hostname: os.hostname()},
		time: new Date().toISOString(),
		backend,
		filesystemId: node.state?.filesystemId ?? null,
		set,
		closed: node.state?.closed ?? 0,
		acting: node.coordination.acting,
		serving: set !== null && hasServer(set, node.self),
		brick:
			brick === null || set === null
				? null
				: {running: !node.problems.has('brick'), port: brick.port, epoch: set.epoch},
		space: node.brick.space,
		gate: {
			state: decision.gate,
			generation: node.current?.generation ?? (0 as Generation),
			since: gateSince.toISOString(),
		},
		verdict: decision.verdict,
		health: decision.health,
		reasons: decision.reasons,
		servers: (set?.servers ?? []).map(({uuid, address}) => ({uuid, address, up: up?.has(uuid) ?? false})),
		heals: heals === undefined ? null : {pending: heals.pending, splitBrain: heals.splitBrain},
		...details(),
		mountpoint,
	};
};

/** Refresh interval of `.hekafs/metrics`, which costs more than all other sentinel files together. */
const METRICS_REFRESH_MS = 10_000;
/** Refresh interval of the other sentinel files while the decision does not change. */
const SENTINEL_REFRESH_MS = 2000;
const NO_REQUESTS: OverlayRequestStats = {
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

const METRICS_CACHE_MS = 1000;

/** Keeps the sentinel files up to date, and serves the status report and the metrics. */
export class Reporter {
	readonly #source: Omit<ReportSource, 'gateSince'>;
	readonly #overlay: () => Overlay | undefined;
	readonly #journal: Pick<Journal, 'version' | 'figures'>;
	readonly #rejected: () => string;
	readonly #metricsRenderer = new Metrics();
	readonly #refusals = new RefusalCounter();
	#gateSince = new Date();
	#gateState = 'refusing';
	#metrics = '';
	#cachedMetrics: Promise<string> = Promise.resolve('');
	#cachedAtMs = -Infinity;
	#decision: ControllerDecision | undefined;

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
		const report = buildStatusReport({...this.#source, gateSince: this.#gateSince});
		return {...report, quota: this.#overlay()?.quota.report()};
	}

	/**
	 * Returns the Prometheus text. It is cached for a second, so that frequent scrapes cannot keep this process busy.
	 */
	async metrics(): Promise<string> {
		const nowMs = this.#source.node.ports.now();
		if (nowMs - this.#cachedAtMs >= METRICS_CACHE_MS) {
			this.#cachedAtMs = nowMs;
			this.#cachedMetrics = this.#metricsRenderer.render(this.#snapshot());
		}
		return this.#cachedMetrics;
	}

	/** Starts refreshing the sentinel files periodically. */
	start(): void {
		const refreshMetrics = async (): Promise<void> => {
			this.#metrics = await this.metrics();
		};
		const {node} = this.#source;
		const every = (ms: number) => ({atLeastEveryMs: () => node.scaleInterval(ms)});
		node.tasks.run('refresh the metrics file', every(METRICS_REFRESH_MS), refreshMetrics);
		node.tasks.run('refresh the sentinel files', every(SENTINEL_REFRESH_MS), () => this.publish());
		void refreshMetrics().then(() => this.publish());
	}

	/** Publishes the decision if it has changed. Called after each tick of the control loop. */
	onDecision(decision: ControllerDecision): void {
		if (isDeepStrictEqual(decision, this.#decision)) return;
		this.#decision = decision;
		this.#refusals.update(countRefused(this.#overlay()?.opcodeStats() ?? []), decision);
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
		const texts = {...renderSentinels(this.report()), version, metrics: this.#metrics};
		this.#overlay()?.publish({...texts, rejected: this.#rejected()});
	}

	#snapshot(): MetricsSnapshot {
		const overlay = this.#overlay();
		const opcodeStats = overlay?.opcodeStats() ?? [];
		this.#refusals.update(countRefused(opcodeStats), this.#source.loop.decision);
		return {
			report: this.report(),
			fuse: overlay?.stats() ?? NO_REQUESTS,
			opcodeStats,
			refusals: this.#refusals.counts,
			journal: this.#journal.figures,
			leases: overlay?.leases,
		};
	}
}
