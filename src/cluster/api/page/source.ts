/** Collects the data of the status page: the report, the markers, heal progress and the last hour. */
import {type ProbeResult} from '../../../heal/probe.ts';
import {type LogLine} from '../../../store/journal/log.ts';
import {type NodeUuid} from '../../../membership/ids.ts';
import {type PeerContact} from '../../../membership/peer-answer.ts';
import {type StatusReport} from '../../../membership/report.ts';
import {ActivityRecorder, type ActivityMinute} from './activity.ts';

/** The content of the status page. */
export interface PageState {
	readonly report: StatusReport;
	/** Valid markers found by the last probe; undefined if the probe failed. */
	readonly markers: ReadonlySet<NodeUuid> | undefined;
	/** The highest number of pending heals since the count was last zero. */
	readonly healsPeak: number;
	/** The last hour, oldest first. */
	readonly activity: readonly ActivityMinute[];
	/** The port of the other nodes' status pages. */
	readonly peerPort: number;
	/** Version and last contact of the other nodes. */
	readonly contacts?: readonly PeerContact[] | undefined;
}

/** Returns the nodes with a valid marker; undefined if the probe could not read the markers. */
const validMarkers = (probe: ProbeResult | undefined): ReadonlySet<NodeUuid> | undefined =>
	probe?.kind === 'seen'
		? new Set(
				probe.view.markers.flatMap(read =>
					read.kind === 'marker' && read.name === read.marker.uuid ? [read.marker.uuid] : [],
				),
			)
		: undefined;

interface PageSourceOptions {
	readonly report: () => StatusReport;
	readonly probe: () => ProbeResult | undefined;
	readonly peerPort: number;
}

/** Tracks changes, health and heal progress for the status page. */
export class PageSource {
	readonly #options: PageSourceOptions;
	readonly #activity = new ActivityRecorder();
	#healsPeak = 0;

	constructor(options: PageSourceOptions) {
		this.#options = options;
	}

	/** Counts a journal line, in any order. Failed requests are ignored. */
	addLogLine(line: LogLine): void {
		if (line.kind === 'record' && line.record.errno === 0) this.#activity.addChange(line.timeMs, Date.now());
	}

	/**
	 * Records the health, and the peak of pending heals, which the progress bar is relative to. Called after each tick of
	 * the control loop.
	 */
	recordTick(health: StatusReport['health'], pendingHeals: number): void {
		this.#activity.recordHealth(health, Date.now());
		this.#healsPeak = pendingHeals === 0 ? 0 : Math.max(pendingHeals, this.#healsPeak);
	}

	/** Returns the data to render. */
	state(): PageState {
		const {report, probe, peerPort} = this.#options;
		return {
			report: report(),
			markers: validMarkers(probe()),
			healsPeak: this.#healsPeak,
			activity: this.#activity.list(Date.now()),
			peerPort,
		};
	}
}
