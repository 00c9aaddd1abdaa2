/** Runs scrubs on request and on schedule, and serves the scrub requests of other nodes (ADR-0088). */
import {randomInt} from 'node:crypto';
import {join} from 'node:path';
import pLimit from 'p-limit';
import {getErrorCode, HekafsError} from '../../system/errors.ts';
import {clientName} from '../../gluster/volfile.ts';
import {type Controller} from '../../heal/controller.ts';
import {type ControllerState} from '../../heal/controller-state.ts';
import {isFullyConnected} from '../../heal/probe.ts';
import {escapePath} from '../../system/util/display-path.ts';
import {type TreeListings} from '../../store/mirror/listings.ts';
import {type NodeUuid} from '../../membership/ids.ts';
import {type Member} from '../../membership/report.ts';
import {describeScrubResult, type ScrubResult} from '../../membership/scrub-result.ts';
import {computeSetId, hasQuorum, isSameSet, type ServerSet} from '../../membership/server-set.ts';
import {type RepairSchedule} from '../split-brain/repair-schedule.ts';
import {BrickSubprocess} from '../brick-subprocess.ts';
import {times} from '../../system/times.ts';
import {type BytePath, pathToBytes} from '../../system/util/byte-path.ts';
import {limitDutyCycle, type Task} from '../../system/util/tasks.ts';
import {scalePolicyDelay} from '../../system/util/timing-profile.ts';
import {OVERSIZED_REMEDY} from '../../gluster/xattr-budget.ts';
import {type PeerSender} from '../../membership/keys/tls-client.ts';
import type * as brickReader from './brick-reader.ts';
import {type BrickTask, type ListPage, type ScrubRecord, type ScrubRequest} from './protocol.ts';
import {RemoteBricks, REQUEST_TIMEOUT_MS, type SendScrubRequest, TASK_TIMEOUT_MS} from './remote-bricks.ts';
import {type Repair, repairReplicas} from './repair-replicas.ts';
import {type ScrubPorts, runScrub} from './scrub-run.ts';
import {ScrubState} from './scrub-state.ts';

/** A tick only evaluates known state. */
const INTERVAL_MS = 2 * times.idleProbeMs;
/** Limits the scrubs that a flapping server causes. */
const getPauseMs = limitDutyCycle(1 / 10, 60_000);
/** The interval after a scrub that failed or left differences. */
const RETRY_MS = scalePolicyDelay(60_000);

export interface ScrubberOptions {
	readonly node: ControllerState;
	readonly loop: Pick<Controller, 'tickNow' | 'recount' | 'decision'>;
	readonly repairs: Pick<RepairSchedule, 'withLockedBricks'>;
	readonly readHistory: ScrubPorts['readHistory'];
	readonly members: () => readonly Member[];
	readonly client: PeerSender<'/v1/peer/scrub', ScrubRequest>;
	/** Called after a repair, which bypasses the overlay and its journal. Never rejects. */
	readonly onRepaired: () => Promise<void>;
	readonly settings: {
		readonly run: string;
		readonly state: string;
		readonly mountpoint: string;
		/** 0 disables automatic scrubs. */
		readonly scrubIntervalMs: number;
	};
	readonly mirrorDirectory: string;
}

/** The client that waits for a scrub. */
interface ScrubRequester {
	/** The server whose replicas win if neither a majority nor a checksum decides. */
	readonly keep?: NodeUuid | undefined;
	readonly progress?: (text: string, done?: number, total?: number) => void;
	/** Receives the description of each difference. */
	readonly line?: (text: string) => void;
	/** Stops the scrub, unless it has begun to repair. */
	readonly signal?: AbortSignal | undefined;
}

const setChangingError = (): HekafsError =>
	new HekafsError('HEKAFS_BUSY', 'cannot scrub: the server set is being changed', {
		remedy: 'Try again in a few seconds.',
	});

async function* readPages<T>(
	read: (after: BytePath | null) => Promise<ListPage<T>>,
): AsyncGenerator<readonly T[]> {
	let after: BytePath | null = null;
	do {
		const page: ListPage<T> = await read(after);
		yield page.listed;
		after = page.next;
	} while (after !== null);
}

/** Any member can run a scrub. The first config server runs the automatic ones, since all servers must be up anyway. */
export class Scrubber implements TreeListings {
	readonly #options: ScrubberOptions;
	readonly state: ScrubState;
	readonly #subprocess: BrickSubprocess<typeof brickReader>;
	readonly #runLock = pLimit(1);
	readonly #listLock = pLimit(2);
	/** The listings that have not started yet, by their request. After a heal, all nodes send the same one. */
	readonly #queuedLists = new Map<string, Promise<object>>();
	readonly #stopping = new AbortController();
	/** `GateReader.healEpoch` at the previous tick, and at the start of the last scrub that this node completed. */
	#seenHealEpoch: number | undefined;
	#scrubbedHealEpoch: number | undefined;
	/** Whether the last automatic scrub has failed. */
	#hasFailed = false;

	constructor(options: ScrubberOptions) {
		this.#options = options;
		this.#subprocess = new BrickSubprocess(options.settings.run);
		this.state = new ScrubState(options.node, options.settings.state);
	}

	/** Starts the automatic scrubs. */
	start(): Task {
		const {node, settings} = this.#options;
		return node.tasks.run(
			'scrub the bricks',
			{
				atLeastEveryMs: settings.scrubIntervalMs > 0 ? INTERVAL_MS : Infinity,
				pauseMs: durationMs => (this.#hasFailed ? RETRY_MS : getPauseMs(durationMs)),
			},
			async () => this.#tick(),
		);
	}

	/** Makes a running scrub, and every later one, fail at its next request. */
	abort(): void {
		this.#stopping.abort(new HekafsError('HEKAFS_NOT_RUNNING', 'hekafsd is stopping'));
	}

	/**
	 * Compares the bricks and repairs them, after any scrub that is already running on this node.
	 * @throws HekafsError HEKAFS_BUSY if a server is down or the server set is being changed; HEKAFS_REFUSED without a
	 *   filesystem; the error of a server that cannot read its brick or does not respond.
	 */
	async scrub(requester: ScrubRequester = {}): Promise<ScrubResult> {
		return this.#runLock(async () => this.#scrub(requester));
	}

	/**
	 * Scrubs the bricks from which a new one is about to be filled, because a heal copies damage.
	 * @throws HekafsError HEKAFS_REFUSED if replicas still differ or have oversized attributes; otherwise as `scrub`.
	 */
	async requireIdentical({progress, signal}: ScrubRequester): Promise<void> {
		const result = await this.scrub({signal, line: text => progress?.(text)});
		if (result.unrepaired > 0)
			throw new HekafsError(
				'HEKAFS_REFUSED',
				`cannot fill a new brick while the replicas of the config servers differ: ${describeScrubResult(result)}`,
				{remedy: 'Run `hfs_config scrub` to list the files, and `hfs_config scrub --keep NODE` to choose.'},
			);
		if (result.oversized !== undefined)
			throw new HekafsError(
				'HEKAFS_REFUSED',
				'cannot fill a new brick while files have oversized extended attributes',
				{remedy: `Run \`hfs_config scrub\` to list the files. ${OVERSIZED_REMEDY}`},
			);
	}

	/**
	 * Serves a request of the node that runs a scrub.
	 * @throws HekafsError HEKAFS_BUSY if this node has no brick of that server set; HEKAFS_BRICK_FAILED if the brick is
	 *   unreadable; HEKAFS_TIMEOUT if its disk does not respond.
	 */
	async handleRequest(request: ScrubRequest): Promise<object> {
		const {node, loop} = this.#options;
		if (request.kind === 'begin')
			return {sequence: this.state.issueSequence(), last: this.state.record ?? null};
		if (request.kind === 'publish') {
			const before = node.problems.get('scrub')?.text;
			this.state.update(request.record);
			// The reply confirms that `healthy` reflects the result.
			if (node.problems.get('scrub')?.text !== before) await loop.tickNow();
			return {};
		}
		const {state} = node;
		if (state?.brick == null || computeSetId(state.set) !== request.setId) throw setChangingError();
		const {directory} = state.brick;
		const runTask = async (): Promise<object> =>
			this.#runTask(directory, state.set, request.task).catch((error: unknown) => {
				if (getErrorCode(error) !== 'HEKAFS_INTERNAL') throw error;
				throw new HekafsError('HEKAFS_BRICK_FAILED', `cannot scrub the brick ${directory}`, {
					cause: error,
					remedy:
						'Check the disk of that server. To replace its brick, run `hfs_config serve --rebuild` there.',
				});
			});
		if (request.task.kind !== 'list') return runTask();
		const key = JSON.stringify(request);
		const reply =
			this.#queuedLists.get(key) ??
			this.#listLock(async () => {
				this.#queuedLists.delete(key);
				return runTask();
			});
		this.#queuedLists.set(key, reply);
		return reply;
	}

	listMirror(verifies: boolean): ReturnType<TreeListings['listMirror']> {
		return readPages(async after =>
			this.#call('listMirror', [this.#options.mirrorDirectory, after, verifies]),
		);
	}

	listBricks(extent: 'one' | 'connected'): ReturnType<TreeListings['listBricks']> {
		const {self, current, probe} = this.#options.node;
		if (current?.set === undefined || probe?.kind !== 'seen' || !hasQuorum(current.set, probe.view.up))
			throw new HekafsError('HEKAFS_MOUNT_LOST', 'cannot list the bricks without a quorum');
		const bricks = new RemoteBricks(current.set, this.#send, () => this.#stopping.signal.throwIfAborted());
		const connected = bricks.servers.filter(server => probe.view.up.has(server));
		const one = connected.includes(self) ? self : connected[randomInt(connected.length)]!;
		return (extent === 'one' ? [one] : connected).map(server =>
			readPages(async after => bricks.list(server, after)),
		);
	}

	async readChecksums(path: BytePath): ReturnType<TreeListings['readChecksums']> {
		const {current, probe} = this.#options.node;
		if (current?.set === undefined || probe?.kind !== 'seen') return [undefined];
		const bricks = new RemoteBricks(current.set, this.#send, () => this.#stopping.signal.throwIfAborted());
		const results = await Promise.allSettled(
			bricks.servers.map(async server => (probe.view.up.has(server) ? bricks.inspect(server, [path]) : [])),
		);
		return results.map(result => (result.status === 'fulfilled' ? result.value[0]?.entry?.crc : undefined));
	}

	async #runTask(brick: string, {servers}: ServerSet, task: BrickTask): Promise<object> {
		const location = {
			brick,
			mirror: this.#options.mirrorDirectory,
			clients: servers.map(({uuid}) => clientName(uuid)),
		};
		switch (task.kind) {
			case 'scan':
				return this.#call('scanBrick', [brick, task]);
			case 'list':
				return this.#call('listBrick', [brick, task.after]);
			case 'inspect':
				return {inspections: await this.#call('inspectPaths', [location, task.paths])};
			case 'blame':
				await this.#call('blameLosers', [brick, task]);
				return {};
		}
	}

	readonly #call: BrickSubprocess<typeof brickReader>['call'] = async (name, args) =>
		this.#subprocess.call(name, args, this.#stopping.signal, TASK_TIMEOUT_MS);

	readonly #send: SendScrubRequest = async (peer, request, timeoutMs) =>
		peer === this.#options.node.self
			? this.handleRequest(request)
			: this.#options.client.send(peer, '/v1/peer/scrub', request, timeoutMs);

	readonly #formatPath = (file: BytePath): string =>
		join(this.#options.settings.mountpoint, escapePath(pathToBytes(file)));

	/**
	 * A scrub is due after each recovery: a server that was started, resumed from a snapshot or reconnected ends a heal
	 * epoch. It waits one tick for the cluster to stay healed.
	 */
	async #tick(): Promise<void> {
		const {node, settings} = this.#options;
		const {isHealed, healEpoch} = node.ports.gate;
		const isSteady = isHealed && healEpoch === this.#seenHealEpoch;
		this.#seenHealEpoch = healEpoch;
		this.#hasFailed = false;
		const nowMs = node.ports.now();
		if (!isSteady || node.current?.set?.servers[0]?.uuid !== node.self) return;
		const {scrubIntervalMs} = settings;
		const intervalMs = node.problems.has('scrub') ? Math.min(RETRY_MS, scrubIntervalMs) : scrubIntervalMs;
		const isDue = healEpoch !== this.#scrubbedHealEpoch || nowMs - this.state.receivedAtMs >= intervalMs;
		if (!isDue || this.#runLock.activeCount > 0) return;
		try {
			await this.scrub();
		} catch (error) {
			if (getErrorCode(error) === 'HEKAFS_BUSY' || this.#stopping.signal.aborted) return;
			this.#hasFailed = true;
			throw error;
		}
	}

	/** @throws HekafsError unless the server set is mounted, verified and not changing, and all its servers are up. */
	#requireAllUp(set: ServerSet): void {
		const {node, loop} = this.#options;
		this.#stopping.signal.throwIfAborted();
		const mounted = node.current?.set;
		if (node.changing || mounted === undefined || !isSameSet(mounted, set)) throw setChangingError();
		const {verdict, reasons} = loop.decision;
		if (verdict !== 'agreed' || !isFullyConnected(node.probe, set))
			throw new HekafsError(
				'HEKAFS_BUSY',
				`cannot scrub unless all config servers are up: ${reasons.map(({text}) => text).join('; ')}`,
				{remedy: 'For details, run: hfs_config status'},
			);
	}

	async #scrub({keep, progress = () => undefined, line, signal}: ScrubRequester): Promise<ScrubResult> {
		const {node, readHistory} = this.#options;
		const set = node.current?.set;
		if (set === undefined)
			throw new HekafsError('HEKAFS_REFUSED', 'cannot scrub: the config filesystem is not mounted', {
				remedy: 'For details, run: hfs_config status',
			});
		const {healEpoch} = node.ports.gate;
		let isRepairing = false;
		const bricks = new RemoteBricks(set, this.#send, () => {
			if (!isRepairing) signal?.throwIfAborted();
			this.#requireAllUp(set);
		});
		const report = (text: string): void => {
			node.ports.log(`scrub: ${text}`);
			line?.(text);
		};
		const result = await runScrub({
			set,
			bricks,
			clock: node.ports,
			keep,
			readHistory,
			repair: async repairs => {
				isRepairing = true;
				return this.#repair(set, bricks, repairs, report);
			},
			publish: async record => this.#publish(set, record),
			progress,
			onDifference: report,
			formatPath: this.#formatPath,
		});
		this.#scrubbedHealEpoch = healEpoch;
		if (set.servers.length > 1)
			node.ports.log(`scrub: ${describeScrubResult(result)}, in ${result.tookMs} ms`);
		return result;
	}

	async #repair(
		set: ServerSet,
		bricks: RemoteBricks,
		repairs: readonly Repair[],
		report: (text: string) => void,
	): Promise<readonly BytePath[]> {
		const {node, loop, onRepaired} = this.#options;
		const onFailure = (file: BytePath, problem: string): void =>
			report(`cannot repair ${this.#formatPath(file)}: ${problem}`);
		try {
			return await this.#options.repairs.withLockedBricks(set, async single => {
				this.#requireAllUp(set);
				return repairReplicas(
					{bricks, single, backing: node.current!.backingFor('repair'), onFailure},
					repairs,
				);
			});
		} finally {
			await onRepaired();
			loop.recount();
		}
	}

	/**
	 * Sends a record to the servers, and to the other members if it affects them. A node that does not respond
	 * finds the result in the servers' status reports.
	 */
	async #publish(set: ServerSet, record: ScrubRecord): Promise<void> {
		const {node, members} = this.#options;
		const oversized = record.result.oversized ?? this.state.record?.result.oversized;
		const affectsAll = record.result.unrepaired > 0 || node.problems.has('scrub') || oversized !== undefined;
		const others = affectsAll ? members().filter(({joined}) => joined !== false) : [];
		const nodes = new Set([node.self, ...[...set.servers, ...others].map(({uuid}) => uuid)]);
		await Promise.allSettled(
			[...nodes].map(async peer => this.#send(peer, {kind: 'publish', record}, REQUEST_TIMEOUT_MS)),
		);
	}
}
