/**
 * Connects validators and hooks to the daemon: to the overlay, which asks validators, to the journal, which reports changes, and to the
 * folder.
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
import {repeat, restAfter} from '../util/repeat.ts';
import {lookAt} from './hook-schedule.ts';
import {HookMemory, Hooks, HOOKS_FOLDER} from './hooks.ts';
import {type FailurePolicy, Rejections, rejectionText, Validators} from './validators.ts';

/** How often hooks are checked for work. Looks at the tree because of the journal take no more than a twentieth of the time. */
const ASKING = {everyMs: 100, share: 20, restMaxMs: 5000};
/** How often the tree is looked at without a report: this finds changes that no journal has. */
const LOOKING = {everyMs: 2000, share: 50, restMaxMs: 30_000};
/** For listing one directory, or a part of a large one. */
const LIST_TIMEOUT_MS = 10_000;

interface DaemonHooksOptions {
	/** The folder of plugins. */
	readonly plugins: string;
	/** hekafsd's --state. */
	readonly state: string;
	readonly mountpoint: string;
	/** How long the kernel keeps what it knows of the tree. */
	readonly attrTimeoutMs: number;
	readonly entryTimeoutMs: number;
	readonly node: Node;
	/** Called when the report on plugins has changed. */
	readonly changed: () => void;
	readonly log: (text: string) => void;
}

/** The private mount keeps attributes for this much longer (docs/adr/0017). */
const PRIVATE_MS = 200;

/** After these operations, other names than the reported ones may lead elsewhere, too. */
const MOVES = new Set<JournalRecord['operation']>(['rename', 'exchange']);

class DaemonHooks {
	readonly #o: DaemonHooksOptions;
	readonly #hooks: Hooks;
	#end: (() => void) | undefined;
	#matches: (path: string) => boolean = () => false;
	/** Whether a reported change may concern a hook. */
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
		const waiting = {name: HOOKS_FOLDER, problem: `no hook runs: ${this.#problem ?? ''}`};
		return this.#problem === undefined || this.all.length === 0
			? this.#hooks.problems
			: [...this.#hooks.problems, waiting];
	}

	/**
	 * Reads the folder again.
	 * @returns whether the report on plugins has changed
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

	/** Takes changes by users of any node, from the journals. */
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

	/** For good. */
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

	/** Whether the gate is open for this mount: through another one, outdated files may be seen (P1). */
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
		// Before the look: a change reported during the look may be in a directory that was already listed.
		this.#isToLook = false;
		try {
			const limit = {timeoutMs: LIST_TIMEOUT_MS};
			const stamps = await lookAt(this.#hooks.patterns, async path => entriesOf(backing, path, limit));
			// A look that ended after the mount was given up does not count.
			if (this.#isAgreed(mount) && this.#end !== undefined) this.#hooks.saw(stamps, performance.now());
			this.#setProblem(undefined);
		} catch (error) {
			// The loop notices by itself that the mount is lost.
			const problem = describeError(error);
			if (problem !== this.#problem) log(`hooks wait until the tree can be looked at: ${problem}`);
			this.#setProblem(problem);
			this.#isToLook = true;
		}
		const endMs = performance.now();
		this.#lookDueMs = endMs + restAfter(LOOKING, endMs - nowMs);
	}
}

/** How often the folder is looked at, on a node that is in use. */
const LOOKING_AT_FOLDER = {everyMs: 1000, share: 20, restMaxMs: 5000};

interface PluginsOptions extends DaemonHooksOptions {
	readonly validatorTimeoutMs: number;
	readonly validatorFailure: FailurePolicy;
	readonly validatorUser: string;
	/** hekafsd's --run and --backend, which determine where `root` can be. */
	readonly run: string;
	readonly backend: {readonly kind: 'gluster'} | {readonly kind: 'local'; readonly directory: string};
	/** A directory in which the tree can be read; undefined while nothing is mounted. */
	readonly root: () => string | undefined;
	readonly overlay: () => Pick<Overlay, 'validate'> | undefined;
}

export class Plugins implements Validation {
	readonly #o: PluginsOptions;
	readonly #validators: Validators;
	readonly #hooks: DaemonHooks;
	readonly #rejections = new Rejections();
	#end: (() => void) | undefined;
	/** The patterns of validators that are still being loaded. */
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

	/** Loads the validators. Every write is checked if that has been done before the overlay is mounted, or `expect` was called. */
	async load(): Promise<void> {
		await this.#validators.renew();
		this.#tellLoaded();
	}

	/**
	 * For a mount that goes on: files that match wait for `load`, which comes when the mount is served. Validators may lie in it, or read it.
	 * @param patterns of the validators that the hekafsd before had
	 */
	expect(patterns: readonly string[]): void {
		this.#expected = patterns;
		this.#loaded = new Promise(resolve => (this.#tellLoaded = resolve));
	}

	get patterns(): readonly string[] {
		return [...new Set([...this.#expected, ...this.#validators.patterns])];
	}

	/** Called when the overlay is mounted and the validators are loaded. */
	start(): void {
		this.#expected = [];
		this.#publish();
		// The validators are loaded already.
		void this.#hooks.renew();
		this.#end = repeat(this.#o.node.paced(LOOKING_AT_FOLDER), async () => this.#renew());
	}

	/** Stops the hooks before the overlay is unmounted, which they may be using. Validators are needed until then. */
	stopHooks(): void {
		this.#end?.();
		this.#hooks.stop();
	}

	stop(): void {
		this.stopHooks();
		this.#validators.end();
	}

	/** Takes changes by users of any node. */
	learn(records: readonly JournalRecord[]): void {
		this.#hooks.learn(records);
	}

	get hasHooks(): boolean {
		return this.#hooks.all.length > 0;
	}

	/** Text of `.hekafs/rejected`. */
	get rejected(): string {
		return this.#rejections.text;
	}

	report(): PluginsReport | null {
		const {all} = this.#validators;
		const hooks = this.#hooks.all.map(({facts}) => facts);
		const problems = [...this.#validators.problems, ...this.#hooks.problems];
		if (all.length + hooks.length + problems.length === 0) return null;
		const validators = all.map(({name, patterns, counts, problem}) => ({
			name,
			patterns,
			failing: problem !== undefined,
			...counts,
		}));
		return {validators, hooks, problems};
	}

	async check({path, content, uid, fh}: CommitRequest): Promise<boolean> {
		await this.#loaded;
		const text = Buffer.from(path).toString();
		const refusal = await this.#validators.check(text, content, this.#o.root() ?? '');
		if (refusal === undefined) return true;
		const rejection = {timeMs: Date.now(), path: Uint8Array.from(path), uid, fh, ...refusal};
		this.#rejections.add(rejection);
		// Content written through a handle may still be corrected; see `dropped`.
		if (fh === undefined) this.#o.log(rejectionText(rejection));
		this.#o.changed();
		return false;
	}

	committed(fh: number): void {
		if (this.#rejections.accepted(fh)) this.#o.changed();
	}

	dropped(fh: number): void {
		const rejection = this.#rejections.settle(fh);
		if (rejection !== undefined) this.#o.log(rejectionText(rejection));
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
