/** Keeps the validators and hooks of a plugin folder loaded, and reports on them. */
import {type PluginsReport} from '../membership/report.ts';
import {describeError} from '../system/errors.ts';
import {compileGlobs} from '../system/util/globs.ts';
import {type FolderWatch, watchPluginFolder} from './folder-watcher.ts';
import {HookService, type HookServiceOptions} from './hooks/hook-service.ts';
import {ValidationService, type ValidationServiceOptions} from '../deploy/validators/validation-service.ts';

export interface PluginsOptions extends HookServiceOptions, ValidationServiceOptions {
	/** Lengthens a polling interval while the node is idle. */
	readonly scaleInterval: (intervalMs: number) => number;
	/** Receives `ValidationService.patterns` after each change. */
	readonly publishPatterns: (patterns: readonly string[]) => void;
	/** Called at the start, and after each change of this node's validators. */
	readonly validatorsChanged?: () => void;
}

/** The validators and hooks of one node. */
export class Plugins {
	readonly validation: ValidationService;
	readonly hooks: HookService;
	readonly #options: PluginsOptions;
	#watch: FolderWatch | undefined;

	constructor(options: PluginsOptions) {
		this.#options = options;
		this.validation = new ValidationService(options);
		this.hooks = new HookService(options, async paths =>
			this.validation.checkPresentTree(paths, async () => options.source.view()),
		);
	}

	/**
	 * Starts the hooks and watches the plugin folder. Call it after the overlay is mounted and `validation.load` has
	 * finished.
	 */
	start(): void {
		this.publishPatterns();
		this.#options.validatorsChanged?.();
		// `validation.load` has already scanned the validators.
		void this.hooks.reload();
		const {tasks, scaleInterval, plugins} = this.#options;
		this.#watch = watchPluginFolder(plugins, tasks, scaleInterval, async () => {
			await this.#reload();
			// A plugin that failed to load is retried even if its file stays the same.
			return this.validation.validators.problems.length + this.hooks.problems.length > 0;
		});
	}

	/**
	 * Stops the hooks, which may be using the overlay. Call it before unmounting; validators must keep running until
	 * then.
	 */
	stopHooks(): void {
		this.#watch?.stop();
		this.hooks.stop();
	}

	/** Stops all hooks and validators. */
	stop(): void {
		this.stopHooks();
		this.validation.validators.stop();
	}

	/** Builds the `plugins` field of the status report; null if the folder has neither plugins nor problems. */
	report(): PluginsReport | null {
		const {all} = this.validation.validators;
		const hooks = this.hooks.all.map(({status}) => status);
		const problems = [...this.validation.validators.problems, ...this.hooks.problems];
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

	async #reload(): Promise<void> {
		try {
			if (await this.hooks.reload()) this.#options.changed();
			if (!(await this.validation.reload())) return;
			this.publishPatterns();
			this.#options.changed();
			this.#options.validatorsChanged?.();
		} catch (error) {
			this.#options.log(`plugins: ${describeError(error)}`);
		}
	}

	/** Passes `ValidationService.patterns` on. Call it after a change of the other members' validators. */
	publishPatterns(): void {
		this.#options.publishPatterns(this.validation.patterns);
		this.hooks.isValidated = compileGlobs(this.validation.patterns);
	}
}
