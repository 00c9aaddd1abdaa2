/** The data of this node's status page: the report, the markers, the progress of heals, the last changes. */
import {type Look} from '../../heal/probe.ts';
import {type LogLine, pathText} from '../../journal/log.ts';
import {type NodeUuid} from '../../membership/ids.ts';
import {type StatusReport} from '../../membership/report.ts';

/** A change of the tree, from the journal. */
export interface PageChange {
	readonly timeMs: number;
	readonly node: NodeUuid;
	/** Such as `write`. */
	readonly operation: string;
	/** The file and the user; missing for readers who must not know them. */
	readonly names?: {readonly path: string; readonly user: string};
}

/** The content of the status page. */
export interface PageState {
	readonly report: StatusReport;
	/** Valid markers that the last look has found; undefined when it has failed. */
	readonly markers: ReadonlySet<NodeUuid> | undefined;
	/** The most pending heals since there were none. */
	readonly healsPeak: number;
	/** Newest first; undefined when they are not shown. */
	readonly changes: readonly PageChange[] | undefined;
	/** The port of the other nodes' status pages. */
	readonly peerPort: number;
}

/** How much the page shows of changes (ADR-0034). `plain`: time, operation and node, without paths and users. */
export const PAGE_CHANGES = ['plain', 'names', 'none'] as const;
export type PageChanges = (typeof PAGE_CHANGES)[number];

/** Changes shown. */
const CHANGES_MAX = 12;

type ChangeLine = Extract<LogLine, {kind: 'record'}>;

const changeOf = ({timeMs, node, record}: ChangeLine, withNames: boolean): PageChange => {
	const {operation, path, to, uid, command} = record;
	if (!withNames) return {timeMs, node, operation};
	const from = path === null ? '(no name)' : pathText(path);
	const names = {path: to === null ? from : `${from} → ${pathText(to)}`, user: `uid ${uid} (${command})`};
	return {timeMs, node, operation, names};
};

/** The valid markers of a look; undefined when it has read none, valid or not. */
const markersOf = (look: Look | undefined): ReadonlySet<NodeUuid> | undefined =>
	look?.kind === 'seen'
		? new Set(
				look.view.markers.flatMap(read =>
					read.kind === 'marker' && read.name === read.marker.uuid ? [read.marker.uuid] : [],
				),
			)
		: undefined;

export interface PageSourceOptions {
	readonly report: () => StatusReport;
	readonly look: () => Look | undefined;
	readonly changes: PageChanges;
	readonly peerPort: number;
}

export class PageSource {
	readonly #o: PageSourceOptions;
	/** Newest first, not converted yet: there may be thousands in a second, and most are never shown. */
	readonly #changes: ChangeLine[] = [];
	#healsPeak = 0;

	constructor(options: PageSourceOptions) {
		this.#o = options;
	}

	/** Takes a line of the journal, new or old. */
	learn(line: LogLine): void {
		if (line.kind !== 'record' || line.record.errno !== 0) return;
		const changes = this.#changes;
		const at = changes.findIndex(({timeMs}) => timeMs < line.timeMs);
		changes.splice(at === -1 ? changes.length : at, 0, line);
		if (changes.length > CHANGES_MAX) changes.pop();
	}

	/** Called after each turn of the loop; the peak is the measure of the progress. */
	counted(pending: number): void {
		this.#healsPeak = pending === 0 ? 0 : Math.max(pending, this.#healsPeak);
	}

	/** @param names whether the reader may see paths and users whatever the setting: root on this node */
	state(names: boolean): PageState {
		const {report, look, changes, peerPort} = this.#o;
		const withNames = names || changes === 'names';
		return {
			report: report(),
			markers: markersOf(look()),
			healsPeak: this.#healsPeak,
			changes:
				changes === 'none' && !names ? undefined : this.#changes.map(each => changeOf(each, withNames)),
			peerPort,
		};
	}
}
