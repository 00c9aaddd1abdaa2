/** Keeps a directory equal to the directories of a grant, through whichever member serves it. */
import {type HookResultsReply} from '../delivery/rollout/protocol.ts';
import {type RelayedTurns, type TurnPeers} from '../delivery/rollout/hook-turn.ts';
import {decodeItems} from '../store/batch/format.ts';
import {describeErrorInline, getErrorCode, HekafsError} from '../system/errors.ts';
import {times} from '../system/times.ts';
import {abortWith} from '../system/util/abort-with.ts';
import {type Task, TaskEvent, type TaskRunner} from '../system/util/tasks.ts';
import {mergeCalls, sleep, Timer, withTimeout} from '../system/util/wait.ts';
import {type GrantClient, type GrantSession} from '../grants/client.ts';
import {type Credential} from '../grants/credential.ts';
import {type GrantBody, type GrantPath} from '../grants/endpoints.ts';
import {type HookQuestion, identifyFollower} from '../delivery/feed/protocol.ts';
import {CannotFollowError, type CredentialWatch} from './credential-watch.ts';
import {type FollowerHooks} from './follower-hooks.ts';
import {type LocalCopy} from './local-copy.ts';

/** The largest quotas of a cluster, with room for a removal of each entry. */
const BATCH_LIMITS = {entries: 2_000_000, bytes: 2 ** 37};
/** The pause after a failure doubles from the first value to the second. Half of it is random. */
const RETRY_MS = [250, 8000] as const;
const ONCE_ATTEMPTS = 4;
/** A member that responds to pings, but sends nothing for this long, is replaced. */
const SILENCE_MS = 6 * times.followerHeartbeatMs;
/** Nobody waits for the report of a plain write, so it must not compete with the batches of other followers. */
const REPORT_DELAY_MS = 2000;
const ANSWER_POLL_MS = 100;
/** A member that hangs must not delay a shutdown. */
const LEAVE_TIMEOUT_MS = 2000;

export interface FollowOptions {
	readonly credentials: CredentialWatch;
	readonly getClient: (credential: Credential) => Pick<GrantClient, 'connect'>;
	/** As the client states it. */
	readonly machine: string;
	/** See `identifyFollower`. */
	readonly instance: string;
	readonly copy: LocalCopy;
	readonly tasks: TaskRunner;
	/** Whether to end after the first copy. */
	readonly isOnce: boolean;
	/** Path of the plugin folder. Without one, no hook runs. */
	readonly plugins?: string | undefined;
	/** Called when the files are current after each connection. */
	readonly onCurrent?: () => void;
}

const NO_HOOKS: HookResultsReply = {isComplete: true, results: []};

/** Ends a connection, so that the next one uses another credential. */
class SwitchRequest extends HekafsError {
	constructor() {
		super('HEKAFS_CONFLICT', 'the credential was replaced');
	}
}

/** Erases the files, and returns the error to report. It names the revocation whatever becomes of the files. */
const eraseRevoked = (copy: LocalCopy): HekafsError => {
	const {directory} = copy.tree;
	let failure: {cause?: unknown; left: readonly string[]};
	try {
		failure = {left: copy.erase('the grant was revoked')};
	} catch (cause) {
		failure = {cause, left: [directory]};
	}
	const {cause, left} = failure;
	if (left.length === 0)
		return new HekafsError(
			'HEKAFS_KEY_REVOKED',
			`the grant was revoked, so its files in ${directory} were erased`,
		);
	return new HekafsError(
		'HEKAFS_KEY_REVOKED',
		`the grant was revoked, but files remain in ${left.join(', ')}`,
		{
			cause,
			remedy: 'Remove them as root.',
		},
	);
};

export class Follower {
	readonly #options: FollowOptions;
	readonly #instance: string;
	readonly #reports: Task;
	readonly #mountChanged = new TaskEvent();
	/** By ID, each with the answer that the member has, until that is complete. */
	readonly #questions = new Map<string, HookQuestion & {sent?: string}>();
	#session: GrantSession | undefined;
	#hooks: FollowerHooks | undefined;
	/** See `TreeSource.getMount`. */
	#view: {readonly revision: number} | undefined;
	#lastReport = {text: '', atMs: 0};
	#problem: string | undefined;
	/** The last request for each hook's turn in this connection. */
	readonly #turns = new Map<string, GrantBody<'/v1/grant/turn'>>();
	/** Since when every attempt has found the current grant revoked. */
	#revokedSinceMs: number | undefined;
	/** The ID of a grant that is known to be revoked. */
	#revoked: string | undefined;

	constructor(options: FollowOptions) {
		this.#options = options;
		this.#instance = options.instance;
		options.copy.onReverted = paths => this.#hooks?.onReverted(paths);
		const atLeastEveryMs = (): number => (this.#questions.size > 0 ? ANSWER_POLL_MS : Infinity);
		this.#reports = options.tasks.run(
			'report to the member',
			{atLeastEveryMs, pauseMs: ANSWER_POLL_MS},
			async () => this.#report(null),
		);
	}

	/**
	 * Follows until the signal aborts, or with `isOnce` until the files are current.
	 * @throws HekafsError HEKAFS_KEY_REVOKED, after erasing the files; CannotFollowError; with `isOnce`, the last error.
	 */
	async run(signal: AbortSignal): Promise<void> {
		const {copy, credentials} = this.#options;
		const [outcome] = await Promise.allSettled([this.#followWithRetries(signal)]);
		await this.#hooks?.stop();
		const error: unknown = outcome.status === 'rejected' ? outcome.reason : undefined;
		// The wait for a replacement ends with the process, because the next start could not learn of the revocation.
		const isAbandoned = this.#revoked === credentials.current.id && credentials.mustErase(Infinity);
		if (isAbandoned || getErrorCode(error) === 'HEKAFS_KEY_REVOKED') throw eraseRevoked(copy);
		if (outcome.status === 'rejected') throw error;
	}

	async #followWithRetries(signal: AbortSignal): Promise<void> {
		const {credentials, tasks, isOnce} = this.#options;
		for (let failures = 0; ; failures++) {
			const startMs = tasks.clock.now();
			try {
				await this.#followNewest(signal);
				return;
			} catch (error) {
				if (this.#noteRevocation(error)) throw error;
				if (signal.aborted && !isOnce) return;
				if (signal.aborted) throw error;
				if (!(error instanceof SwitchRequest)) this.#setProblem(describeErrorInline(error));
				if (error instanceof CannotFollowError || (isOnce && failures + 1 >= ONCE_ATTEMPTS)) throw error;
			}
			if (!isOnce && tasks.clock.now() - startMs > RETRY_MS[1]) failures = 0;
			if (credentials.findDueReplacement() !== undefined) continue;
			const pauseMs = (Math.min(RETRY_MS[1], RETRY_MS[0] * 2 ** failures) * (1 + Math.random())) / 2;
			await sleep(tasks.clock, pauseMs, signal).catch(() => undefined);
		}
	}

	/**
	 * Call with each error of the current grant. An outage restarts the wait, because no replacement can work during it.
	 * @returns Whether the files must be erased now.
	 */
	#noteRevocation(error: unknown): boolean {
		const {credentials, tasks} = this.#options;
		if (getErrorCode(error) !== 'HEKAFS_KEY_REVOKED') {
			this.#revokedSinceMs = undefined;
			return false;
		}
		if (this.#revoked !== credentials.current.id) this.#revokedSinceMs = undefined;
		this.#revoked = credentials.current.id;
		this.#revokedSinceMs ??= tasks.clock.now();
		return credentials.mustErase(tasks.clock.now() - this.#revokedSinceMs);
	}

	/** Follows with the credential in the file, or else with the current one. @throws The error of the current grant. */
	async #followNewest(signal: AbortSignal): Promise<void> {
		const {credentials} = this.#options;
		const replacement = credentials.findReplacement();
		if (replacement !== undefined)
			try {
				await this.#follow(replacement, signal);
				return;
			} catch (error) {
				if (credentials.current === replacement || signal.aborted) throw error;
				credentials.noteFailure(replacement, error);
			}
		return this.#follow(credentials.current, signal);
	}

	/** @throws As `GrantClient.connect`; CannotFollowError. */
	async #connect(credential: Credential, signal: AbortSignal): Promise<GrantSession> {
		const session = await this.#options.getClient(credential).connect(signal);
		if (session.grant.read.length > 0) return session;
		session.close();
		throw new CannotFollowError(session.grant.name);
	}

	/** Whether the file has another credential that works, and no deployment or hook depends on the present identity. */
	async #shouldSwitch(signal: AbortSignal): Promise<boolean> {
		const {credentials} = this.#options;
		const isIdle = (): boolean =>
			this.#view !== undefined && this.#questions.size === 0 && this.#hooks?.isRunning !== true;
		const replacement = isIdle() ? credentials.findDueReplacement() : undefined;
		if (replacement === undefined) return false;
		try {
			(await this.#connect(replacement, signal)).close();
			return isIdle();
		} catch (error) {
			if (!signal.aborted) credentials.noteFailure(replacement, error);
			return false;
		}
	}

	/** Withdraws the present identity's hooks, so that no rollout waits for them or is stopped by their failure. */
	async #withdrawHooks(): Promise<void> {
		await this.#hooks?.stop();
		this.#hooks = undefined;
		const idle = {state: {activeMs: 0, hasFailed: false, ticket: 0}, sequence: Date.now() + 1};
		for (const request of this.#turns.values()) await this.#call('/v1/grant/turn', {...request, ...idle});
		await this.#report(null);
	}

	/** Takes the present identity off the roster, so that nobody is alerted of a follower that was stopped. */
	async #leave(): Promise<void> {
		const report = {...this.#describe(null), answers: [], isLeaving: true};
		await withTimeout(
			this.#call('/v1/grant/report', report),
			LEAVE_TIMEOUT_MS,
			() => undefined,
			this.#options.tasks.clock,
		);
	}

	#describe(problem: string | null): Omit<GrantBody<'/v1/grant/report'>, 'answers'> {
		return {
			instance: this.#instance,
			release: this.#options.copy.release,
			problem,
			hooks: this.#hooks?.list() ?? [],
		};
	}

	#setProblem(problem: string): void {
		const {copy, tasks, isOnce} = this.#options;
		if (problem !== this.#problem && !isOnce) tasks.log(problem);
		this.#problem = problem;
		copy.setStatus({problem});
	}

	/** Uses one connection. */
	async #follow(credential: Credential, signal: AbortSignal): Promise<void> {
		const {credentials, tasks, isOnce} = this.#options;
		using session = await this.#connect(credential, signal);
		this.#session = session;
		const ending = new AbortController();
		const unlink = abortWith(signal, ending);
		// inotify(7) would have to watch every link on the way to the file.
		const atLeastEveryMs = credentials.file === undefined ? Infinity : times.tickMs;
		const checks = tasks.run('read the credential', {atLeastEveryMs}, async () => {
			if (await this.#shouldSwitch(ending.signal)) ending.abort(new SwitchRequest());
		});
		try {
			if (!isOnce) await this.#loadHooks(session, signal);
			await this.#receive(session, ending.signal, () => credentials.adopt(credential));
		} catch (error) {
			if (error instanceof SwitchRequest) await this.#withdrawHooks();
			if (!isOnce && (error instanceof SwitchRequest || signal.aborted)) await this.#leave();
			// The member sees for itself that a connection has ended, but not why the files cannot be stored.
			const isLocal = [undefined, 'HEKAFS_REFUSED', 'HEKAFS_NO_SPACE'].includes(getErrorCode(error));
			if (isLocal && !signal.aborted) await this.#report(describeErrorInline(error));
			throw error;
		} finally {
			[this.#session, this.#view, this.#lastReport] = [undefined, undefined, {text: '', atMs: 0}];
			this.#questions.clear();
			this.#turns.clear();
			unlink();
			ending.abort();
			await checks.stop();
		}
	}

	async #receive(session: GrantSession, signal: AbortSignal, onConfirmed: () => void): Promise<void> {
		const {copy, tasks, isOnce, onCurrent} = this.#options;
		const {grant, member} = session;
		if (!copy.tree.configure(grant.read)) copy.setStatus({release: null});
		const cancel = new AbortController();
		const abort = (): void => cancel.abort(signal.reason);
		const silence = new Timer(tasks.clock, SILENCE_MS, () =>
			cancel.abort(new HekafsError('HEKAFS_TIMEOUT', `${member} sends nothing`)),
		);
		const unsubscribe = copy.edited.subscribe(() =>
			cancel.abort(new HekafsError('HEKAFS_CONFLICT', 'the files were changed locally')),
		);
		using reportSoon = mergeCalls(tasks.clock, REPORT_DELAY_MS, this.#reports.wake);
		const request = {instance: isOnce ? undefined : this.#instance, release: copy.version};
		const formerRelease = copy.release;
		async function* readChunks(): AsyncGenerator<Buffer> {
			for await (const chunk of session.stream('/v1/grant/follow', request, cancel.signal)) {
				yield chunk;
				silence.restart();
			}
		}
		signal.addEventListener('abort', abort);
		try {
			signal.throwIfAborted();
			let previous: string | undefined;
			for await (const {release, isDeployment, questions = []} of copy.receive(
				decodeItems(readChunks(), BATCH_LIMITS),
				grant.read,
			)) {
				if (previous === undefined) {
					onConfirmed();
					copy.setStatus({member});
					if (isOnce) return;
					tasks.log(`following ${member} with the grant ${grant.name}`);
					this.#problem = undefined;
					this.#reports.wake();
					onCurrent?.();
				}
				if (release !== (previous ?? formerRelease)) tasks.log(`switched to release ${release}`);
				// `status` often follows a deployment directly.
				if (isDeployment === true) this.#reports.wake();
				else if (release !== previous) reportSoon();
				previous = release;
				if (this.#view?.revision !== copy.revision) {
					this.#view = {revision: copy.revision};
					this.#mountChanged.emit();
					if (isDeployment === true) this.#hooks?.onDeployment();
				} else this.#hooks?.onHeartbeat();
				for (const question of questions) this.#accept(question);
			}
			throw new HekafsError('HEKAFS_PEER_UNREACHABLE', `${member} has ended the stream`);
		} catch (error) {
			throw cancel.signal.aborted && getErrorCode(error) !== 'HEKAFS_KEY_REVOKED'
				? cancel.signal.reason
				: error;
		} finally {
			signal.removeEventListener('abort', abort);
			silence.stop();
			unsubscribe();
		}
	}

	#accept(question: HookQuestion): void {
		// The question of a purge.
		if (question.path === undefined && question.run === undefined) this.#options.copy.tree.purge();
		this.#questions.set(question.id, question);
		void this.#reports.runNow();
	}

	/** The hooks take a third of the memory, so their code is loaded only if they are used. */
	async #loadHooks({grant}: GrantSession, signal: AbortSignal): Promise<void> {
		const {plugins, copy, tasks, machine} = this.#options;
		const self = identifyFollower(grant.id, machine, this.#instance);
		if (plugins === undefined || this.#hooks?.self === self) return;
		// Another grant gives the follower another identity in rollouts. The hooks continue from their saved state.
		while (this.#hooks?.isRunning === true) await sleep(tasks.clock, ANSWER_POLL_MS, signal);
		await this.#hooks?.stop();
		const {FollowerHooks} = await import('./follower-hooks.ts');
		this.#hooks = new FollowerHooks({
			plugins,
			tree: copy.tree,
			self,
			tasks,
			relay: this.#relay,
			changed: this.#reports.wake,
			answered: () => void this.#reports.runNow(),
			setStatus: hooks => copy.setStatus({hooks}),
			mountChanged: this.#mountChanged,
			getMount: () =>
				copy.release !== null && this.#view?.revision === copy.revision ? this.#view : undefined,
			getEpoch: () => copy.revision,
		});
		await this.#hooks.load();
	}

	readonly #relay: NonNullable<TurnPeers['relay']> = async (hook, state, settings) => {
		const request = {instance: this.#instance, hook, ...settings, state, sequence: Date.now()};
		this.#turns.set(hook, request);
		return ((await this.#call('/v1/grant/turn', request)) as RelayedTurns | undefined) ?? null;
	};

	/** Resolves with undefined if the request fails. The stream then fails too, or the request is repeated. */
	async #call<P extends GrantPath>(path: P, body: GrantBody<P>): Promise<object | undefined> {
		return this.#session?.call<object, P>(path, body).catch((error: unknown) => {
			if (error instanceof HekafsError) return undefined;
			throw error;
		});
	}

	/** Sends what has changed since the last report, and while a question is open also a keepalive. */
	async #report(problem: string | null): Promise<void> {
		const {tasks, isOnce} = this.#options;
		if (isOnce) return;
		const state = this.#describe(problem);
		const answers = [...this.#questions.values()].flatMap(question => {
			const {id, path, run, sent} = question;
			const answer = (path ?? run) === undefined ? NO_HOOKS : (this.#hooks?.answer(question) ?? NO_HOOKS);
			return JSON.stringify(answer) === sent ? [] : [{id, answer}];
		});
		const report = {text: JSON.stringify(state), atMs: tasks.clock.now()};
		const needsKeepalive =
			this.#questions.size > 0 && report.atMs - this.#lastReport.atMs >= times.followerKeepaliveMs;
		if (report.text === this.#lastReport.text && answers.length === 0 && !needsKeepalive) return;
		const session = this.#session;
		if (
			(await this.#call('/v1/grant/report', {...state, answers})) === undefined ||
			session !== this.#session
		)
			return;
		this.#lastReport = report;
		for (const {id, answer} of answers) {
			if (answer.isComplete) this.#questions.delete(id);
			else this.#questions.get(id)!.sent = JSON.stringify(answer);
		}
	}
}
