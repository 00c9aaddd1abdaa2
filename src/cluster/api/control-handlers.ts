/**
 * Executes the requests of hfs_config. Changes are delegated to src/heal/, and queries to the journal, history and
 * quarantine.
 */
import {type FileHandle, open} from 'node:fs/promises';
import os from 'node:os';
import {basename, dirname} from 'node:path';
import {type TransactionNote} from '../../store/journal/format.ts';
import {Transactions} from '../../store/transaction/transactions.ts';
import {HekafsError} from '../../system/errors.ts';
import {type ChangeCoordinator, retryWhileBusy} from '../../heal/reconfigure/coordinator.ts';
import {describeAction} from '../../heal/reconcile.ts';
import {type ControllerDecision} from '../../heal/decide.ts';
import {buildInitialTree} from '../../heal/initial-tree.ts';
import {type Journal} from '../../store/journal/journal.ts';
import {type Controller} from '../../heal/controller.ts';
import {type ControllerState} from '../../heal/controller-state.ts';
import {startServing} from '../../heal/local-brick.ts';
import {type History} from '../../store/history/history.ts';
import {
	confineLogLine,
	matchesQuery,
	logLineToJson,
	type LogLine,
	type LogQuery,
	mergeLines,
	createTransactionFilter,
} from '../../store/journal/log.ts';
import {type ReadLine} from '../../store/audit.ts';
import {escapePath} from '../../system/util/display-path.ts';
import {type Member} from '../../membership/report.ts';
import {hasServer, type ServerSet} from '../../membership/server-set.ts';
import {type PurgeRequest, Purger} from '../../repair/purge/purge.ts';
import {O} from '../../system/posix/files.ts';
import {type BytePath} from '../../system/util/byte-path.ts';
import {toRootRelativePath} from '../../system/util/paths.ts';
import {type TaskReport} from '../../system/util/tasks.ts';
import {type ValidationService} from '../../deploy/validators/validation-service.ts';
import {errnoName} from '../../system/posix/errno.ts';
import {type Quarantine} from '../../repair/quarantine/quarantine.ts';
import {type WriteConflicts} from '../../repair/quarantine/write-conflicts.ts';
import {type RepairSchedule} from '../../repair/split-brain/repair-schedule.ts';
import {type Scrubber} from '../../repair/scrub/scrubber.ts';
import {type ControlContext, type ControlResult, type PlanView, toAsciiJson} from './control.ts';
import {HistoryQueries} from './history-queries.ts';
import {isRetryable} from '../../store/availability.ts';
import {times} from '../../system/times.ts';
import {realClock, sleep} from '../../system/util/wait.ts';
import {type Service} from './routes.ts';
import {type ControlRequest} from './control-endpoints.ts';

/** The audit log's lines about members or grants, which come from no journal. */
export interface MemberLog {
	lines(): readonly LogLine[];
	/** Calls `onLine` for each new line. @returns A function that unsubscribes. */
	follow(onLine: (line: LogLine) => void): () => void;
}

/** The audit log's lines about private reads. */
export interface ReadLog {
	/** Returns a function that reads each node's lines since its last call, oldest first. It throws as `Journal.log`. */
	openCursor(): () => Promise<ReadonlyArray<readonly ReadLine[]>>;
}

interface LogSource {
	readonly readLog: ReadLog;
	readonly memberLogs: readonly MemberLog[];
	readonly journal: Journal;
	readonly mountpoint: string;
}

/**
 * Streams the audit trail for `hfs_config log`: existing records first, then new ones if `follow` is set.
 * @throws HekafsError HEKAFS_NOT_RUNNING when following ends, because hekafsd stops or the client disconnects.
 */
const streamLog = async (
	{journal, memberLogs, readLog, mountpoint}: LogSource,
	request: ControlRequest<'/v1/log'>,
	{line, signal}: ControlContext,
): Promise<void> => {
	const {path, node, uid, user, sinceMs, lines, locks, follow, transaction, within} = request;
	const query: LogQuery = {
		path: path === undefined ? undefined : Buffer.from(toRootRelativePath(path, mountpoint)),
		node,
		uid,
		user,
		sinceMs,
		locks,
		transaction,
	};
	const createFilter = () => (transaction === undefined ? createTransactionFilter() : () => true);
	const isShown = createFilter();
	const confine = (each: LogLine): LogLine[] =>
		within === undefined ? [each] : confineLogLine(each, within).filter(shown => matchesQuery(shown, query));
	const emit = (each: LogLine): void =>
		line(JSON.stringify(logLineToJson(each, {errnoName}, transaction !== undefined)));
	// Records that arrive while the journals are read are buffered. Other nodes' records arrive late, so they may be
	// duplicates.
	const sent = new Set<string>();
	// The paths of a new directory share a counter.
	const recordKey = (each: LogLine): string =>
		each.kind === 'record' ? `${each.node} ${each.record.counter} ${each.record.path?.join() ?? ''}` : '';
	const buffered: LogLine[] = [];
	let onLine = (each: LogLine): void => void buffered.push(each);
	const onMemberLine = (each: LogLine): void => {
		if (matchesQuery(each, query)) onLine(each);
	};
	const memberLines = memberLogs.map(log => log.lines().filter(each => matchesQuery(each, query)));
	const cursor = request.reads ? readLog.openCursor() : undefined;
	const takeReads = async (): Promise<LogLine[][]> =>
		((await cursor?.()) ?? []).map(all => all.filter(each => matchesQuery(each, query)));
	const unsubscribers = follow
		? [journal.follow(query, each => onLine(each)), ...memberLogs.map(log => log.follow(onMemberLine))]
		: [];
	try {
		const select = (all: readonly LogLine[]): LogLine[] => all.flatMap(confine).filter(createFilter());
		// After a start, old records arrive too, and must be recognized as duplicates.
		const tail = lines === undefined || follow ? undefined : {count: lines, select};
		const existing = mergeLines([await journal.log(query, tail), ...memberLines, ...(await takeReads())])
			.flatMap(confine)
			.filter(isShown);
		for (const each of lines === undefined ? existing : existing.slice(Math.max(0, existing.length - lines)))
			emit(each);
		if (!follow) return;
		for (const each of existing) if (each.kind === 'record') sent.add(recordKey(each));
		onLine = each => {
			if (!sent.delete(recordKey(each))) confine(each).filter(isShown).forEach(emit);
		};
		buffered.forEach(onLine);
		while (!signal.aborted) {
			const reads = await takeReads().catch((error: unknown) => {
				// Like the journals, they are read again after an outage.
				if (isRetryable(error)) return [];
				throw error;
			});
			mergeLines(reads).forEach(onLine);
			await sleep(realClock, times.tickMs, signal).catch(() => undefined);
		}
		// If the client disconnected, this error is discarded.
		throw new HekafsError('HEKAFS_NOT_RUNNING', 'hekafsd is stopping', {
			remedy: 'Run the command again to follow further changes.',
		});
	} finally {
		for (const unsubscribe of unsubscribers) unsubscribe();
	}
};

/** Archive bytes per line; base64 adds a third. */
const CHUNK_BYTES = 192 * 1024;

/**
 * Handles `hfs_config quarantine`: lists versions, streams an archive, or accepts or purges versions.
 * @returns The final message for the user.
 */
const handleQuarantine = async (
	quarantine: Quarantine,
	request: ControlRequest<'/v1/quarantine'>,
	{line}: ControlContext,
): Promise<string> => {
	switch (request.action) {
		case 'list':
			for (const item of await quarantine.list()) line(JSON.stringify(item));
			return '';
		case 'read': {
			const item = await quarantine.read(request.id, piece => {
				for (let at = 0; at < piece.length; at += CHUNK_BYTES)
					line(JSON.stringify({piece: Buffer.from(piece.subarray(at, at + CHUNK_BYTES)).toString('base64')}));
			});
			line(JSON.stringify(item));
			return '';
		}
		case 'accept': {
			const count = await quarantine.accept(request.ids);
			return `${count} ${count === 1 ? 'version' : 'versions'} reviewed`;
		}
		case 'purge': {
			const count = await quarantine.purge(request.ids);
			return `${count} ${count === 1 ? 'version' : 'versions'} permanently deleted`;
		}
	}
};

/** Dependencies of the control handlers. */
export interface ControlOptions {
	readonly node: ControllerState;
	readonly loop: Controller;
	readonly changes: ChangeCoordinator;
	readonly members: () => readonly Member[];
	readonly backend: 'gluster' | 'local';
	/** Renders this node's client volfile for a server set. */
	readonly volfile: (set: ServerSet) => string;
	readonly journal: Journal;
	readonly history: History;
	readonly memberLogs: readonly MemberLog[];
	readonly readLog: ReadLog;
	readonly mountpoint: string;
	readonly repairs: RepairSchedule;
	readonly writeConflicts: Pick<WriteConflicts, 'refresh'>;
	readonly purger: Pick<Purger, 'run'>;
	readonly scrubber: Pick<Scrubber, 'scrub'>;
	readonly plugins: Pick<ValidationService, 'dryRun' | 'checkTree'>;
	readonly transactions: Pick<Transactions, 'commit'>;
	readonly reloader: Reloader;
	/** See `Overlay.requireLocks`. */
	readonly requireLocks: (pid: number) => Promise<void>;
	/** Makes changes that bypassed the overlay visible on all nodes; see `Leases.invalidate`. */
	readonly invalidateLeases: () => Promise<void>;
}

/** Reloads hekafsd by re-executing it. */
export interface Reloader {
	/** @throws HekafsError If the installed binary or the current settings are unusable. */
	check(): Promise<void>;
	/** @throws HekafsError HEKAFS_BUSY if a reload is not possible now; nothing has changed in that case. */
	begin(): Promise<void>;
}

/** One line of the response to `/v1/commit`. */
export type CommitLine = {readonly conflict: BytePath} | {readonly note: TransactionNote};

const HEAL_IN_PROGRESS_NOTE =
	'The new brick is being healed and counts as a replica only once that is done. Run hfs_config status until it reports healthy.';

const glusterRequiredError = (command: string): HekafsError =>
	new HekafsError(
		'HEKAFS_REFUSED',
		`${command} requires the gluster backend, but hekafsd runs with --backend local`,
		{
			remedy: 'A local directory has no servers. Start hekafsd without --backend.',
		},
	);

/**
 * Opens a temporary directory of hfs_config. Its name is not enough: any user can take it once the client has removed
 * it, or if the client has another mount namespace, as with systemd's PrivateTmp.
 */
const openPrivateDirectory = async (path: string, pid: number): Promise<FileHandle> => {
	for (const candidate of [path, `/proc/${pid}/root${path}`]) {
		const directory = await open(candidate, O.RDONLY | O.DIRECTORY | O.NOFOLLOW).catch(() => undefined);
		const stats = await directory?.stat();
		if (stats?.uid === 0 && (stats.mode & 0o077) === 0) return directory!;
		await directory?.close();
	}
	throw new HekafsError('HEKAFS_REFUSED', `hekafsd cannot read the private directory ${path}`, {
		remedy: 'Nothing was changed. Set TMPDIR to a directory that hekafsd can see too.',
	});
};

/** The daemon's implementation of the control operations; see CONTROL_ENDPOINTS for each method. */
export class DaemonControl implements Service<'control'> {
	readonly #options: ControlOptions;

	constructor(options: ControlOptions) {
		this.#options = options;
	}

	async serve(
		{bootstrap, rebuild, wait}: ControlRequest<'/v1/serve'>,
		context: ControlContext,
	): Promise<ControlResult> {
		this.#requireGluster('serve');
		const {changes, loop} = this.#options;
		const {notJoined} = loop;
		if (notJoined !== undefined)
			throw new HekafsError('HEKAFS_NOT_JOINED', notJoined.text, {remedy: notJoined.remedy});
		const text = await (rebuild
			? changes.rebuild({...context, wait})
			: changes.serve({...context, bootstrap, wait}));
		const isAlone = (this.#options.node.state?.set.servers.length ?? 1) === 1;
		return {text: wait || isAlone ? text : `${text}\n${HEAL_IN_PROGRESS_NOTE}`};
	}

	async retire({node}: ControlRequest<'/v1/retire'>, context: ControlContext): Promise<ControlResult> {
		this.#requireGluster('retire');
		this.#requireNotSuspended();
		return {text: await this.#options.changes.retire({...context, subject: node ?? this.#options.node.self})};
	}

	async initialTree({progress, line}: ControlContext): Promise<ControlResult> {
		const {node, members, history} = this.#options;
		const decision = await this.#waitUntilStable(progress);
		if (decision.gate !== 'open') {
			throw new HekafsError(
				'HEKAFS_REFUSED',
				`writes are refused now: ${decision.reasons.map(r => r.text).join('; ')}`,
				{
					remedy: decision.reasons[0]?.remedy ?? 'Run: hfs_config status',
				},
			);
		}
		const entries = buildInitialTree({
			filesystemId: node.state?.filesystemId,
			servers: node.state?.set.servers ?? [],
			// The member list does not include this node.
			members: [...members(), {uuid: node.self, addresses: [os.hostname()]}],
		});
		// The history begins with its first scan, which should precede the first change.
		if (history.report().since === null) await history.scan('', 0).catch(() => history.requestScan());
		for (const entry of entries) line(JSON.stringify(entry));
		return {text: ''};
	}

	async commit(request: ControlRequest<'/v1/commit'>, context: ControlContext): Promise<ControlResult> {
		await this.#waitForSwitch(context);
		await using directory = await openPrivateDirectory(dirname(request.source), request.pid);
		const source = `/proc/self/fd/${directory.fd}/${basename(request.source)}`;
		const {note, conflicts} = await this.#options.transactions.commit({...request, source}, context);
		const lines: CommitLine[] = [...conflicts.map(conflict => ({conflict})), ...(note ? [{note}] : [])];
		for (const each of lines) context.line(toAsciiJson(each));
		return {text: ''};
	}

	async validateTree(
		{root, paths, all, isIsolated}: ControlRequest<'/v1/validate-tree'>,
		{line}: ControlContext,
	): Promise<ControlResult> {
		await using _checked = await openPrivateDirectory(dirname(root), process.pid);
		for await (const result of this.#options.plugins.checkTree(root, paths, all, isIsolated))
			line(toAsciiJson(result));
		return {text: ''};
	}

	async heal({keep}: ControlRequest<'/v1/heal'>, {progress}: ControlContext): Promise<ControlResult> {
		progress('starting heals and counting pending entries');
		const {node, loop, repairs} = this.#options;
		await this.#waitUntilStable(progress);
		const set = node.current?.set;
		if (keep !== undefined && (set === undefined || !hasServer(set, node.self)))
			throw new HekafsError('HEKAFS_REFUSED', '--keep can only be used on a config server', {
				remedy: 'Run the command on a config server. To list them, run: hfs_config status',
			});
		if (set !== undefined && loop.notJoined === undefined) await startServing(node, set);
		if (keep !== undefined || (loop.heals?.splitBrain ?? 0) > 0) await repairs.repairNow(keep);
		loop.recount();
		return this.#healthResult(await loop.waitForHealCount());
	}

	async scrub(
		{keep}: ControlRequest<'/v1/scrub'>,
		{progress, line, signal}: ControlContext,
	): Promise<ControlResult> {
		this.#requireGluster('scrub');
		const {node, loop, scrubber} = this.#options;
		await this.#waitUntilStable(progress);
		const set = node.current?.set;
		if (keep !== undefined && set !== undefined && !hasServer(set, keep))
			throw new HekafsError('HEKAFS_REFUSED', '--keep must name a config server', {
				remedy: 'To list them, run: hfs_config status',
			});
		const result = await scrubber.scrub({
			keep,
			progress,
			signal,
			line: difference => line(JSON.stringify({difference})),
		});
		// The contents of a restored directory are healed after the directory itself.
		if (result.repaired > 0) await loop.waitForHealCount();
		line(JSON.stringify({result}));
		return {text: ''};
	}

	async verify({progress}: Pick<ControlContext, 'progress'>): Promise<ControlResult> {
		await this.#waitUntilStable(progress);
		return this.#healthResult(await this.#options.loop.waitForHealCount());
	}

	async rescan({progress}: ControlContext): Promise<ControlResult> {
		await this.#waitUntilStable(progress);
		// The history's scan relies on the mirror until the invalidation.
		await this.#options.invalidateLeases().finally(() => this.#options.history.requestScan());
		return {text: 'all nodes now read the current files'};
	}

	async remount({progress}: ControlContext): Promise<ControlResult> {
		this.#requireGluster('remount');
		this.#requireNotSuspended();
		const {node, loop, changes} = this.#options;
		// Do not wait for a hung mount: replacing it is the purpose of a remount.
		if (node.probe?.kind !== 'silent') await this.#waitUntilStable(progress);
		const set = node.state?.set;
		if (set === undefined)
			throw new HekafsError('HEKAFS_REFUSED', 'there is no config filesystem to mount', {
				remedy: 'Create one with: hfs_config serve',
			});
		progress(`remounting epoch ${set.epoch}`);
		await changes.remount();
		const {health} = await loop.waitForHealCount();
		return {text: `generation ${node.current?.generation ?? 0} is in use`, health};
	}

	async reload({progress, signal}: ControlContext): Promise<ControlResult> {
		const {node, loop, reloader} = this.#options;
		loop.resume();
		progress('checking the new binary and settings');
		await reloader.check();
		await retryWhileBusy(node, {progress, signal}, async () => reloader.begin());
		// From here on this process accepts no requests; new ones wait for the next process.
		await new Promise(resolve => signal.addEventListener('abort', resolve, {once: true}));
		return {text: ''};
	}

	async log(request: ControlRequest<'/v1/log'>, context: ControlContext): Promise<ControlResult> {
		await this.#waitForSwitch(context);
		await streamLog(this.#options, request, context);
		return {text: ''};
	}

	async history(request: ControlRequest<'/v1/history'>, context: ControlContext): Promise<ControlResult> {
		await this.#waitForSwitch(context);
		await new HistoryQueries(this.#options).sendVersions(request, context);
		return {text: ''};
	}

	async version(request: ControlRequest<'/v1/version'>, context: ControlContext): Promise<ControlResult> {
		await this.#waitForSwitch(context);
		await new HistoryQueries(this.#options).sendVersion(request, context);
		return {text: ''};
	}

	async pastTree(request: ControlRequest<'/v1/past-tree'>, context: ControlContext): Promise<ControlResult> {
		await this.#waitForSwitch(context);
		await new HistoryQueries(this.#options).sendPastTree(request, context);
		return {text: ''};
	}

	async purge(request: PurgeRequest, context: ControlContext): Promise<ControlResult> {
		await this.#waitUntilStable(context.progress);
		if (request.asOf !== undefined) await this.#options.requireLocks(request.pid);
		await this.#options.purger.run(request, context);
		return {text: ''};
	}

	async quarantine(
		request: ControlRequest<'/v1/quarantine'>,
		context: ControlContext,
	): Promise<ControlResult> {
		this.#requireGluster('quarantine');
		await this.#waitForSwitch(context);
		const text = await handleQuarantine(this.#options.repairs.quarantine, request, context);
		if ('ids' in request) await this.#options.writeConflicts.refresh();
		return {text};
	}

	async validate(request: ControlRequest<'/v1/validate'>, context: ControlContext): Promise<ControlResult> {
		const path = toRootRelativePath(request.path, this.#options.mountpoint);
		if (path === '')
			throw new HekafsError('HEKAFS_USAGE', `${request.path} is the root directory, not a file`);
		// Validators may read other files of the tree.
		await this.#waitForSwitch(context);
		const validators = await this.#options.plugins.dryRun(path, request.content);
		context.line(JSON.stringify({path: escapePath(Buffer.from(path)), validators}));
		return {text: ''};
	}

	async plan(): Promise<PlanView> {
		const {loop, repairs} = this.#options;
		const action = await loop.planAction();
		const {health, reasons} = loop.decision;
		const why = reasons.map(r => r.text).join('; ') || 'no problems found';
		const steps = [
			...(action.kind === 'none' ? [] : [{name: action.kind, text: describeAction(action), why}]),
			...(await repairs.listPlanned()),
		];
		const count =
			steps.length === 0 ? 'nothing to do' : steps.length === 1 ? 'one step' : `${steps.length} steps`;
		return {summary: `${health}; ${count}`, steps};
	}

	tasks(): readonly TaskReport[] {
		return [...this.#options.node.tasks.tasks].map(({report}) => report);
	}

	volfile(): string {
		this.#requireGluster('volfile');
		const {node} = this.#options;
		const set = node.current?.set ?? node.state?.set;
		if (set === undefined) {
			throw new HekafsError('HEKAFS_REFUSED', 'there is no config filesystem, so it has no volfile', {
				remedy: 'Create one with: hfs_config serve',
			});
		}
		return this.#options.volfile(set);
	}

	/**
	 * Waits for a change of the server set, which fences the current mount. An idle node of a large cluster stays fenced
	 * until it is used.
	 */
	async #waitForSwitch({progress}: ControlContext): Promise<void> {
		if (this.#options.node.switching.why !== undefined) await this.#waitUntilStable(progress);
	}

	/** Waits until the control loop is stable. A local directory needs only one tick. */
	async #waitUntilStable(progress: ControlContext['progress']): Promise<ControllerDecision> {
		const {backend, changes, loop} = this.#options;
		return backend === 'local' ? loop.tickNow() : changes.stabilize(progress);
	}

	#healthResult({health, reasons}: ControllerDecision): ControlResult {
		return {text: [health, ...reasons.map(r => `${r.code}: ${r.text}`)].join('\n'), health};
	}

	/** A machine that may be a clone has a valid key, so the other nodes would not stop it. */
	#requireNotSuspended(): void {
		const {notJoined} = this.#options.loop;
		if (notJoined !== undefined && notJoined.code !== 'not-joined')
			throw new HekafsError('HEKAFS_REFUSED', notJoined.text, {remedy: notJoined.remedy});
	}

	#requireGluster(command: string): void {
		if (this.#options.backend === 'local') throw glusterRequiredError(command);
	}
}
