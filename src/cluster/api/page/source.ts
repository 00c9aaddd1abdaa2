/** Collects the data of the status page: the report, the markers, heal progress and recent changes. */
import {type ProbeResult} from '../../../heal/probe.ts';
import {type LogLine, escapePath} from '../../../store/journal/log.ts';
import {type NodeUuid} from '../../../membership/ids.ts';
import {type PeerContact} from '../../../membership/peer-answer.ts';
import {type StatusReport} from '../../../membership/report.ts';

/** A change of the tree, from the journal. */
export interface PageChange {
	readonly timeMs: number;
	readonly node: NodeUuid;
	/** Such as `write`. */
	readonly operation: string;
	/** Path and user; omitted for clients that must not see them. */
	readonly names?: {readonly path: string; readonly user: string};
}

/** The content of the status page. */
export interface PageState {
	readonly report: StatusReport;
	/** Valid markers found by the last probe; undefined if the probe failed. */
	readonly markers: ReadonlySet<NodeUuid> | undefined;
	/** The highest number of pending heals since the count was last zero. */
	readonly healsPeak: number;
	/** Newest first; undefined if changes are hidden. */
	readonly changes: readonly PageChange[] | undefined;
	/** The port of the other nodes' status pages. */
	readonly peerPort: number;
	/** Version and last contact of the other nodes. */
	readonly contacts?: readonly PeerContact[] | undefined;
}

/** Values of `--page-changes` (docs/reference/SECURITY.md). `plain` shows time, operation and node, but no paths or users. */
export const PAGE_CHANGES = ['plain', 'names', 'none'] as const;
export type PageChanges = (typeof PAGE_CHANGES)[number];

/** Number of recent changes on the page. */
const CHANGES_MAX = 12;

type ChangeLine = Extract<LogLine, {kind: 'record'}>;

const toPageChange = ({timeMs, node, record}: ChangeLine, withNames: boolean): PageChange => {
	const {transaction, uid, command} = record;
	const {operation, path, to} = transaction
		? {operation: transaction.verb, path: Buffer.from(transaction.top || '.'), to: null}
		: record;
	if (!withNames) return {timeMs, node, operation};
	const from = path === null ? '(no name)' : escapePath(path);
	const names = {
		path: to === null ? from : `${from} \u2192 ${escapePath(to)}`,
		user: `uid ${uid} (${command})`,
	};
	return {timeMs, node, operation, names};
};

/** Returns the nodes with a valid marker; undefined if the probe could not read the markers. */
const validMarkers = (probe: ProbeResult | undefined): ReadonlySet<NodeUuid> | undefined =>
	probe?.kind === 'seen'
		? new Set(
				probe.view.markers.flatMap(read =>
					read.kind === 'marker' && read.name === read.marker.uuid ? [read.marker.uuid] : [],
				),
			)
		: undefined;

export interface PageSourceOptions {
	readonly report: () => StatusReport;
	readonly probe: () => ProbeResult | undefined;
	readonly changes: PageChanges;
	readonly peerPort: number;
}

/** Tracks recent changes and heal progress for the status page. */
export class PageSource {
	readonly #options: PageSourceOptions;
	/** Newest first. Converted only when rendered: there may be thousands per second, and most are never shown. */
	readonly #changes: ChangeLine[] = [];
	#healsPeak = 0;

	constructor(options: PageSourceOptions) {
		this.#options = options;
	}

	/** Adds a journal line, in any order. Failed requests are ignored. */
	addLogLine(line: LogLine): void {
		if (line.kind !== 'record' || line.record.errno !== 0) return;
		const changes = this.#changes;
		const id = line.record.transaction?.id;
		if (id !== undefined && changes.some(({record}) => record.transaction?.id === id)) return;
		const at = changes.findIndex(({timeMs}) => timeMs < line.timeMs);
		changes.splice(at === -1 ? changes.length : at, 0, line);
		if (changes.length > CHANGES_MAX) changes.pop();
	}

	/**
	 * Tracks the peak of pending heals, which the progress bar is relative to. Called after each tick of the control
	 * loop.
	 */
	recordHealCount(pending: number): void {
		this.#healsPeak = pending === 0 ? 0 : Math.max(pending, this.#healsPeak);
	}

	/**
	 * Returns the data to render.
	 * @param isRoot Whether the client is root on this node. Root sees paths and users regardless of `--page-changes`.
	 */
	state(isRoot: boolean): PageState {
		const {report, probe, changes, peerPort} = this.#options;
		const withNames = isRoot || changes === 'names';
		return {
			report: report(),
			markers: validMarkers(probe()),
			healsPeak: this.#healsPeak,
			changes:
				changes === 'none' && !isRoot ? undefined : this.#changes.map(each => toPageChange(each, withNames)),
			peerPort,
		};
	}
}
