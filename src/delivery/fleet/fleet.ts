/** Knows which machine runs which deployment, for `status`, `doctor`, `purge`, the metrics and the page (ADR-0114). */
import {hostname} from 'node:os';
import {type NodeUuid} from '../../membership/ids.ts';
import {type FleetCounts} from '../../membership/report.ts';
import {type CommitSource} from '../../store/watch/source.ts';
import {HekafsError} from '../../system/errors.ts';
import {times} from '../../system/times.ts';
import {type BytePath} from '../../system/util/byte-path.ts';
import {formatCount} from '../../system/util/format.ts';
import {limitDutyCycle, type Task, type TaskEvent, type TaskRunner} from '../../system/util/tasks.ts';
import {type HookService} from '../hooks/hook-service.ts';
import {listReportedHooks} from '../hooks/reported-hooks.ts';
import {type DeliveryBody, type DeliveryReply} from '../rollout/endpoints.ts';
import {type ListedFollower} from '../rollout/protocol.ts';
import {intersectPaths} from '../rollout/turn-table.ts';
import {DeploymentLog} from './deployment-log.ts';
import {RosterExchange, type RosterExchangeOptions} from './exchange.ts';
import {listWatchedDirectories, type MachineObservation, toRosterEntry} from './observation.ts';
import {Roster, type RosterContext} from './roster.ts';
import {readRosterFile, writeRosterFile} from './roster-file.ts';
import {countMachines, type FleetQuery, listMachines} from './view.ts';

/** After a crash of all members, a last contact can be this much too early. */
const SAVE_CONTACTS_MS = 2 * times.fallbackMs;

export interface FleetOptions
	extends Pick<RosterExchangeOptions, 'client' | 'listPeers'>, Omit<RosterContext, 'isUp'> {
	readonly self: NodeUuid;
	/** hekafsd's state directory. */
	readonly state: string;
	readonly tasks: TaskRunner;
	readonly source: Pick<CommitSource, 'onCommit'>;
	readonly hooks: Pick<HookService, 'all' | 'problems' | 'isScanPending'>;
	/** Lists this member's followers. */
	readonly listFollowers: () => Promise<readonly ListedFollower[]>;
	/** These fire when the hooks or the followers may have changed. */
	readonly events: readonly TaskEvent[];
	/** Whether a member has responded to the last poll; undefined before the first. */
	readonly hasResponded: (member: NodeUuid) => boolean | undefined;
	/** Whether a grant can have followers, or a member has hooks. Otherwise no request is sent. */
	readonly mayHaveMachines: () => boolean;
}

export class Fleet {
	/** For the status report; undefined without machines. */
	counts: FleetCounts | undefined;
	readonly #options: FleetOptions;
	readonly #roster: Roster;
	readonly #log: DeploymentLog;
	readonly #exchange: RosterExchange;
	readonly #updates: Task;
	readonly #sends: Task;
	readonly #saves: Task;
	#saved = {revision: 0, atMs: -Infinity};

	constructor(options: FleetOptions) {
		const {self, state, tasks, source, events, hasResponded} = (this.#options = options);
		const saved = readRosterFile(state, tasks.log);
		const isUp = (member: NodeUuid): boolean =>
			member === self ||
			(options.isMember(member) && hasResponded(member) !== false && !this.#exchange.silent.has(member));
		const roster = (this.#roster = new Roster({...options, isUp}));
		this.#exchange = new RosterExchange({
			...options,
			roster,
			clock: tasks.clock,
			observe: (...seen) => this.#observe(...seen),
		});
		this.#log = new DeploymentLog(saved.deployments);
		roster.merge(saved.entries, Date.now());
		this.#saved.revision = roster.revision;
		const pauseMs = (durationMs: number): number =>
			Math.max(times.tickMs, limitDutyCycle(1 / 50, times.tickMs * 10)(durationMs));
		const atLeastEveryMs = (): number =>
			roster.all.length > 0 ? times.followerHeartbeatMs : times.fallbackMs;
		this.#updates = tasks.run('update the roster', {on: events, atLeastEveryMs, pauseMs}, async () =>
			this.#update(),
		);
		this.#sends = tasks.run('send the roster', {atLeastEveryMs: Infinity, pauseMs: times.tickMs}, async () =>
			this.#exchange.run(),
		);
		this.#saves = tasks.run('save the roster', {atLeastEveryMs: Infinity, pauseMs}, async () => this.#save());
		this.#updates.wake();
		source.onCommit(commit => {
			this.#log.add(commit);
			this.#updates.wake();
		});
	}

	/** Handles `/v1/fleet`. Asks all members first. */
	async list(query: FleetQuery, {line}: {readonly line: (text: string) => void}): Promise<{text: string}> {
		await this.#refresh();
		for (const machine of this.#list(query)) line(JSON.stringify(machine));
		return {text: ''};
	}

	/**
	 * Handles `/v1/grant-forget`.
	 * @throws HekafsError HEKAFS_USAGE for an unknown name; HEKAFS_REFUSED if all its followers are connected.
	 */
	async forget({name}: {readonly name: string}): Promise<{text: string}> {
		await this.#refresh();
		const named = this.#roster.all.filter(({grant, name: own, presence}) => {
			const grantName = grant === null ? undefined : this.#options.findGrant(grant)?.name;
			return grantName !== undefined && presence !== 'forgotten' && [own, grantName].includes(name);
		});
		const absent = named.filter(entry => !this.#roster.isPresent(entry));
		if (named.length === 0)
			throw new HekafsError('HEKAFS_USAGE', `there is no follower ${name}`, {
				remedy: 'See `hfs_config status --followers`.',
			});
		if (absent.length === 0)
			throw new HekafsError('HEKAFS_REFUSED', `${name} is connected`, {
				remedy: 'Stop the follower, or revoke its grant.',
			});
		for (const entry of absent) this.#roster.forget(entry, Date.now());
		await this.#refresh();
		await this.#saves.runNow();
		return {
			text: `Forgot ${formatCount(absent.length, 'follower')}. The grant and the files on these machines remain.`,
		};
	}

	/** Handles `/v1/peer/roster`. */
	async exchange(
		request: DeliveryBody<'/v1/peer/roster'> & {readonly from: NodeUuid},
	): Promise<DeliveryReply<'/v1/peer/roster'>> {
		if (request.entries.length > 0) this.#updates.wake();
		return this.#exchange.respond(request, async () => this.#updates.runNow());
	}

	/** Returns the names of the followers that are gone or stopped, and may still have the files at a path. */
	listAbsent(path: BytePath): string[] {
		return this.#roster.all
			.filter(entry => entry.presence !== 'forgotten' && !this.#roster.isPresent(entry))
			.filter(({grant}) => grant !== null && this.#options.findGrant(grant) !== undefined)
			.filter(
				({directories}) =>
					intersectPaths(
						[path],
						directories.map(each => each.path),
					).length > 0,
			)
			.map(({name}) => name);
	}

	get #isInUse(): boolean {
		return this.#roster.all.length > 0 || this.#options.mayHaveMachines();
	}

	#list(query: FleetQuery) {
		return listMachines(
			{roster: this.#roster, log: this.#log, findGrant: this.#options.findGrant},
			query,
			Date.now(),
		);
	}

	async #refresh(): Promise<void> {
		await this.#updates.runNow();
		if (!this.#isInUse) return;
		await this.#exchange.run(true);
		await this.#updates.runNow();
	}

	/** A member is listed like a follower of the directories of its hooks. Their releases together stand for its own. */
	#observeSelf(): MachineObservation[] {
		const {self, hooks: service} = this.#options;
		const hooks = listReportedHooks(service);
		if (hooks.length === 0) return [];
		const release = service.all.map(({status}) => status.release?.running).join();
		const own = {id: self, name: hostname(), grant: null, member: self, goneMs: null, problem: null};
		return [{...own, release, hooks, directories: listWatchedDirectories(hooks), isCurrent: true}];
	}

	#observe(member: NodeUuid, seen: readonly MachineObservation[]): void {
		const nowMs = Date.now();
		const entries = seen.map(each => toRosterEntry(each, this.#roster.get(each.id), this.#log, nowMs));
		this.#roster.observe(member, entries, nowMs);
	}

	async #update(): Promise<void> {
		const {self, listFollowers, hasResponded, tasks} = this.#options;
		this.#observe(self, [...(await listFollowers()), ...this.#observeSelf()]);
		this.#roster.confirm(
			member => member === self || (hasResponded(member) === true && !this.#exchange.silent.has(member)),
			Date.now(),
		);
		this.#roster.prune(Date.now());
		this.counts = countMachines(this.#list({}));
		if (this.#isInUse) this.#sends.wake();
		const hasNewContacts =
			this.counts !== undefined && tasks.clock.now() - this.#saved.atMs >= SAVE_CONTACTS_MS;
		if (hasNewContacts || this.#revision !== this.#saved.revision) this.#saves.wake();
	}

	get #revision(): number {
		return this.#roster.revision + this.#log.revision;
	}

	async #save(): Promise<void> {
		const saving = {revision: this.#revision, atMs: this.#options.tasks.clock.now()};
		await writeRosterFile(this.#options.state, {entries: this.#roster.all, deployments: this.#log.all});
		this.#saved = saving;
	}
}
