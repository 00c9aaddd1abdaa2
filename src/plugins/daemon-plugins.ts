/**
 * Connects validators and hooks to the daemon: the overlay requests validation, the journal reports changes, and the
 * plugin folder is polled.
 */
import {join} from 'node:path';
import {entriesOf} from '../backing/backing.ts';
import {describeError} from '../errors.ts';
import {matcherOf} from '../util/globs.ts';
import {generationsDirectory} from '../heal/gluster-ports.ts';
import {type Node} from '../heal/controller-state.ts';
import {type GenerationMount} from '../heal/ports.ts';
import {type JournalRecord} from '../journal/format.ts';
import {type PluginsReport} from '../membership/report.ts';
import {type CommitRequest, type Validation} from '../overlay/validation/validator-client.ts';
import {type Overlay} from '../overlay/overlay.ts';
import {readOrNothing} from '../posix/process-status.ts';
import {repeat, restAfter} from '../util/repeat.ts';
import {lookAt} from './hook-schedule.ts';
import {HookMemory, Hooks, HOOKS_FOLDER} from './hooks.ts';
import {recordRejectedWrite, type RejectedWrite} from './rejection-record.ts';
import {type DryRunResult, type FailurePolicy, Rejections, rejectionText, Validators} from './validators.ts';

/** Interval of the hook loop. Scans that the journal triggers take at most a twentieth of the time. */
const ASKING = {everyMs: 100, share: 20, restMaxMs: 5000};
/** Interval of the periodic scan, which finds changes that are in no journal. */
const LOOKING = {everyMs: 2000, share: 50, restMaxMs: 30_000};
/** Deadline for listing one directory, or one part of a large directory. */
const LIST_TIMEOUT_MS = 10_000;

interface DaemonHooksOptions {
	/** Path of the plugin folder. */
	readonly plugins: string;
	/** hekafsd's --state. */
	readonly state: string;
	readonly mountpoint: string;
	/** Timeouts of the kernel's attribute and dentry caches. */
	readonly attrTimeoutMs: number;
	readonly entryTimeoutMs: number;
	readonly node: Node;
	/** Called when the plugin report has changed. */
	readonly changed: () => void;
	readonly log: (text: string) => void;
}

/** The private mount caches attributes for this long, in addition to the overlay's timeout (ADR-0017). */
const PRIVATE_MS = 200;

/** These operations can move a directory, and so affect paths that the record does not name. */
const MOVES = new Set<JournalRecord['operation']>(['rename', 'exchange']);

/** Scans the tree for changes and passes the result to the hooks. */
class DaemonHooks {
	readonly #o: DaemonHooksOptions;
	readonly #hooks: Hooks;
	#end: (() => void) | undefined;
	#matches: (path: string) => boolean = () => false;
	/** Set when a journal record may affect a hook. */
	#isToLook = false;
	#lookDueMs = 0;
	#problem: string | undefined;
	#isStopped = false;

	constructor(options: DaemonHooksOptions) {
		this.#o = options;
		const {plugins, state, mountpoint: root, attrTimeoutMs, entryTimeoutMs, changed, log} = options;
		const memory = new HookMemory(join(state, 'hooks'));
		const settleMs = Math.max(attrTimeoutMs, entryTimeoutMs) + PRIVATE_MS;
		this.#hooks = new Hooks({directory: join(plugins, HOOKS_FOLDER), memory, root, settleMs, changed, log});
	}

	get all(): Hooks['all'] {
		return this.#hooks.all;
	}

	get problems(): Hooks['problems'] {
		const waiting = {name: HOOKS_FOLDER, problem: `no hook can run: ${this.#problem ?? ''}`};
		return this.#problem === undefined || this.all.length === 0
			? this.#hooks.problems
			: [...this.#hooks.problems, waiting];
	}

	/**
	 * Rescans the hooks folder, and starts or stops the hook loop as needed.
	 * @returns Whether the plugin report has changed.
	 */
	async renew(): Promise<boolean> {
		const changed = await this.#hooks.renew(performance.now());
		if (!changed || this.#isStopped) return false;
		this.#matches = matcherOf(this.#hooks.patterns);
		this.#isToLook = true;
		if (this.all.length === 0) this.#rest();
		else this.#end ??= repeat(ASKING, async () => this.#turn());
		return true;
	}

	/** Schedules a scan if a record, from any node, may affect a hook. */
	learn(records: readonly JournalRecord[]): void {
		if (this.all.length === 0 || this.#isToLook) return;
		this.#isToLook = records.some(
			({errno, operation, path, to}) =>
				errno === 0 &&
				(path === null ||
					MOVES.has(operation) ||
					this.#concerns(path) ||
					(to !== null && this.#concerns(to))),
		);
	}

	/** Stops all hooks permanently. */
	stop(): void {
		this.#isStopped = true;
		this.#rest();
	}

	#rest(): void {
		this.#end?.();
		this.#end = undefined;
		this.#hooks.end();
	}

	#concerns(path: Uint8Array): boolean {
		return this.#matches(Buffer.from(path).toString());
	}

	/** Whether the gate is open for this mount. Any other mount may show stale files (P1). */
	#isAgreed(mount: GenerationMount | undefined): boolean {
		const {current, ports} = this.#o.node;
		const {state, generation} = ports.gate.view();
		return mount === current && state === 'open' && generation === current?.generation;
	}

	#setProblem(problem: string | undefined): void {
		if (problem === this.#problem) return;
		this.#problem = problem;
		this.#o.changed();
	}

	async #turn(): Promise<void> {
		const {node, log} = this.#o;
		const mount = node.current;
		const backing = mount?.backingOf('plugins');
		const nowMs = performance.now();
		const isDue = this.#isToLook || nowMs >= this.#lookDueMs || this.#hooks.isDue(nowMs);
		if (!isDue || backing === undefined || !this.#isAgreed(mount)) return;
		// Cleared before the scan: a change that is reported during the scan may be in a directory that was already
		// listed.
		this.#isToLook = false;
		try {
			const limit = {timeoutMs: LIST_TIMEOUT_MS};
			const stamps = await lookAt(this.#hooks.patterns, async path => entriesOf(backing, path, limit));
			// Discard the scan if the mount was abandoned in the meantime.
			if (this.#isAgreed(mount) && this.#end !== undefined) this.#hooks.saw(stamps, performance.now());
			this.#setProblem(undefined);
		} catch (error) {
			// The control loop detects a lost mount on its own.
			const problem = describeError(error);
			if (problem !== this.#problem) log(`hooks are paused because the tree cannot be scanned: ${problem}`);
			this.#setProblem(problem);
			this.#isToLook = true;
		}
		const endMs = performance.now();
		this.#lookDueMs = endMs + restAfter(LOOKING, endMs - nowMs);
	}
}

/** Polling interval of the plugin folder on a node that is not idle. */
const LOOKING_AT_FOLDER = {everyMs: 1000, share: 20, restMaxMs: 5000};

interface PluginsOptions extends DaemonHooksOptions {
	readonly validatorTimeoutMs: number;
	readonly validatorFailure: FailurePolicy;
	readonly validatorUser: string;
	/** hekafsd's --run and --backend, which determine where `root` can be. */
	readonly run: string;
	readonly backend: {readonly kind: 'gluster'} | {readonly kind: 'local'; readonly directory: string};
	/** Returns a directory in which validators can read the tree; undefined while nothing is mounted. */
	readonly root: () => string | undefined;
	readonly overlay: () => Pick<Overlay, 'validate' | 'records'> | undefined;
}

/** The daemon's validators and hooks. */
export class Plugins implements Validation {
	readonly #o: PluginsOptions;
	readonly #validators: Validators;
	readonly #hooks: DaemonHooks;
	readonly #rejections = new Rejections();
	/** Rejected content of open handles, by handle. Separate from the recent rejections, which drop old entries. */
	readonly #pendingWrites = new Map<number, RejectedWrite>();
	#end: (() => void) | undefined;
	/** Patterns inherited from the previous hekafsd, used until the validators are loaded. */
	#expected: readonly string[] = [];
	#loaded: Promise<void> = Promise.resolve();
	#tellLoaded = (): void => undefined;

	constructor(options: PluginsOptions) {
		this.#o = options;
		const {plugins: directory, validatorTimeoutMs: limitMs, validatorFailure: onFailure, log} = options;
		const {validatorUser: user, backend, run} = options;
		const tree =
			backend.kind === 'local'
				? {path: backend.directory, holdsMounts: false}
				: {path: generationsDirectory(run), holdsMounts: true};
		this.#validators = new Validators({directory, limitMs, onFailure, user, tree, log});
		this.#hooks = new DaemonHooks(options);
	}

	/** Loads the validators. To validate every write, call this or `deferLoad` before the overlay is mounted. */
	async load(): Promise<void> {
		await this.#validators.renew();
		this.#tellLoaded();
	}

	/**
	 * Makes writes to matching files wait for `load`. Used when taking over a live mount: validators may be stored in
	 * that mount or read from it, so they can only be loaded once it is served.
	 * @param patterns The validator patterns of the previous hekafsd.
	 */
	expect(patterns: readonly string[]): void {
		this.#expected = patterns;
		this.#loaded = new Promise(resolve => (this.#tellLoaded = resolve));
	}

	/** Glob patterns of all files that must be validated. */
	get patterns(): readonly string[] {
		return [...new Set([...this.#expected, ...this.#validators.patterns])];
	}

	/**
	 * Starts the hooks and the polling of the plugin folder. Call it after the overlay is mounted and `load` has
	 * finished.
	 */
	start(): void {
		this.#expected = [];
		this.#publish();
		// `load` has already scanned the validators.
		void this.#hooks.renew();
		this.#end = repeat(this.#o.node.paced(LOOKING_AT_FOLDER), async () => this.#renew());
	}

	/**
	 * Stops the hooks, which may be using the overlay. Call it before unmounting; validators must keep running until
	 * then.
	 */
	stopHooks(): void {
		this.#end?.();
		this.#hooks.stop();
	}

	/** Stops all hooks and validators. */
	stop(): void {
		this.stopHooks();
		this.#validators.end();
	}

	/** Passes journal records of any node to the hooks. */
	learn(records: readonly JournalRecord[]): void {
		this.#hooks.learn(records);
	}

	get hasHooks(): boolean {
		return this.#hooks.all.length > 0;
	}

	/** Content of `.hekafs/rejected`. */
	get rejected(): string {
		return this.#rejections.text;
	}

	/** Builds the `plugins` field of the status report; null if the folder has neither plugins nor problems. */
	report(): PluginsReport | null {
		const {all} = this.#validators;
		const hooks = this.#hooks.all.map(({facts}) => facts);
		const problems = [...this.#validators.problems, ...this.#hooks.problems];
		if (all.length + hooks.length + problems.length === 0) return null;
		const validators = all.map(({name, digest, patterns, counts, problem}) => ({
			name,
			digest,
			patterns,
			failing: problem !== undefined,
			...counts,
		}));
		return {validators, hooks, problems};
	}

	/** Validates a file's new content and records a rejection. @returns Whether the content is accepted. */
	async check({path, content, uid, pid, fh}: CommitRequest): Promise<boolean> {
		await this.#loaded;
		const text = Buffer.from(path).toString();
		const refusal = await this.#validators.check(text, content, this.#o.root() ?? '');
		if (fh !== undefined) this.#pendingWrites.delete(fh);
		if (refusal === undefined) return true;
		const rejection = {timeMs: Date.now(), path: Uint8Array.from(path), uid, fh, ...refusal};
		this.#rejections.add(rejection);
		// Read the process name now: by the time the handle is released, the writer may have exited.
		const command = readOrNothing(`/proc/${pid}/comm`).trimEnd();
		const write = {
			path: rejection.path,
			uid,
			pid,
			command,
			bytes: content.length,
			validator: refusal.validator,
		};
		// The writer can still correct content on an open handle, so such a rejection is logged in `dropped`.
		if (fh === undefined) {
			this.#o.log(rejectionText(rejection));
			this.#recordInJournal(write);
		} else this.#pendingWrites.set(fh, write);
		this.#o.changed();
		return false;
	}

	/** Withdraws the handle's rejection, because corrected content was saved. */
	committed(fh: number): void {
		if (this.#rejections.accepted(fh)) this.#o.changed();
	}

	/** Logs and journals the handle's rejection, which became final when the handle was closed. */
	dropped(fh: number): void {
		const rejection = this.#rejections.settle(fh);
		if (rejection !== undefined) this.#o.log(rejectionText(rejection));
		const write = this.#pendingWrites.get(fh);
		this.#pendingWrites.delete(fh);
		if (write !== undefined) this.#recordInJournal(write);
	}

	/** Validates content for `hfs_config validate`; see `Validators.dryRun`. */
	async dryRun(path: string, content: Uint8Array): Promise<readonly DryRunResult[]> {
		await this.#loaded;
		return this.#validators.dryRun(path, content, this.#o.root() ?? '');
	}

	#recordInJournal(write: RejectedWrite): void {
		const ring = this.#o.overlay()?.records;
		if (ring !== undefined) recordRejectedWrite(ring, write);
	}

	async #renew(): Promise<void> {
		try {
			if (await this.#hooks.renew()) this.#o.changed();
			if (!(await this.#validators.renew())) return;
			this.#publish();
			this.#o.changed();
		} catch (error) {
			this.#o.log(`plugins: ${describeError(error)}`);
		}
	}

	#publish(): void {
		this.#o.overlay()?.validate(this.patterns);
	}
}
