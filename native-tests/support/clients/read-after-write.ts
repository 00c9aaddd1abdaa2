/**
 * Looks for stale reads with a fixed schedule. A writer stays busy in one top-level directory and makes single changes
 * to files in others, some of which another node has moved or linked there. The readers read each file until just
 * before its change, so that their mirrors serve it, and again immediately afterwards. Pauses only select the source
 * of a read; every result must be right regardless.
 */
import {randomUUID} from 'node:crypto';
import {setTimeout as delay} from 'node:timers/promises';
import {ROOT} from '../cluster/cluster.ts';
import {type Host} from '../lab/lab-host.ts';
import {Agent, type Call} from './agent.ts';

/** No mirror serves for up to 5 s after a move between top-level directories (ADR-0017). */
const PERIODS_AFTER_MOVE = 7;
/** The interval of the busy file's writes. */
const PERIOD_MS = 800;
/** Longer than a lease, so that the last read before a change starts a new lease. */
const READ_PAUSE_MS = 40;

export interface Roles {
	readonly writer: Host;
	/** Moves the writer's open file and working directory. */
	readonly mover: Host;
	readonly readers: readonly Host[];
}

class Schedule implements AsyncDisposable {
	readonly staleReads: string[] = [];
	readonly #roles: Roles;
	readonly #writer: Agent;
	/** The writer's process whose working directory is moved. */
	readonly #shell: Agent;
	readonly #readers: readonly Agent[];
	/** Of all top-level names. */
	readonly #prefix = randomUUID().slice(0, 8);
	#status = 1000;

	constructor(roles: Roles) {
		// This throws for a host that is off, so it precedes the start of any agent.
		const [writer, ...readers] = [roles.writer, ...roles.readers].map(({namespaces}) => namespaces.enter);
		this.#roles = roles;
		this.#writer = new Agent(writer!, ROOT);
		this.#shell = new Agent(writer!, ROOT);
		this.#readers = readers.map(enter => new Agent(enter, ROOT));
	}

	#at(path: string): string {
		return `${this.#prefix}-${path}`;
	}

	async #expect(path: string, expected: string): Promise<void> {
		const {writer, readers} = this.#roles;
		await Promise.all(
			this.#readers.map(async (reader, i) => {
				// Without quorum, a read may be stale.
				await reader.run('stat', '.hekafs/writable');
				const answer = await reader.call('read', this.#at(path));
				await reader.run('stat', '.hekafs/writable');
				const actual = 'errno' in answer ? answer.errno : String(answer.value);
				const text = `${readers[i]!.name} read ${actual} from ${this.#at(path)} after ${writer.name} wrote ${expected}`;
				if ('errno' in answer && actual !== 'ENOENT') throw new Error(text);
				if (actual !== expected) this.staleReads.push(text);
			}),
		);
	}

	async #writeStatus(): Promise<void> {
		await this.#writer.run('overwrite', this.#at('busy/status'), String(++this.#status));
		await this.#expect('busy/status', String(this.#status));
	}

	async #runPeriod(path: string, content: string): Promise<void> {
		await this.#writeStatus();
		for (const endMs = performance.now() + PERIOD_MS; performance.now() < endMs;) {
			await delay(READ_PAUSE_MS);
			await this.#expect(path, content);
		}
	}

	async #change(path: string, call: Call, agent = this.#writer): Promise<void> {
		await this.#runPeriod(path, 'old');
		await agent.run(...call);
		await this.#expect(path, 'new');
	}

	async run(): Promise<void> {
		const at = (path: string): string => this.#at(path);
		const sh = async (host: Host, script: string): Promise<string> =>
			host.shell(`set -e; cd ${ROOT}; ${script}`, [this.#prefix]);
		await sh(
			this.#roles.writer,
			`for d in early open cwd link quiet target busy busy/d; do mkdir $1-$d; done
			for f in root quiet/f target/f busy/early busy/open busy/link busy/d/f busy/status; do printf old >$1-$f; done
			printf new >$1-busy/source`,
		);
		for (const name of ['early', 'open']) await this.#writer.run('open', name, at(`busy/${name}`), 'rw');
		await this.#shell.run('chdir', at('busy/d'));
		await this.#runPeriod('quiet/f', 'old');
		await this.#writeStatus();
		await sh(
			this.#roles.mover,
			'mv $1-busy/early $1-early/f; mv $1-busy/open $1-open/f; mv $1-busy/d $1-cwd/d; ln $1-busy/link $1-link/f',
		);
		// The writer's announcement predates the move at this change, and has been renewed by the time of the next.
		await this.#change('early/f', ['pwrite', 'early', 0, 'new']);
		for (let i = 0; i < PERIODS_AFTER_MOVE; i++) await this.#runPeriod('quiet/f', 'old');
		await this.#change('quiet/f', ['overwrite', at('quiet/f'), 'new']);
		await this.#change('root', ['overwrite', at('root'), 'new']);
		await this.#change('open/f', ['pwrite', 'open', 0, 'new']);
		await this.#change('cwd/d/f', ['overwrite', 'f', 'new'], this.#shell);
		await this.#change('link/f', ['overwrite', at('busy/link'), 'new']);
		await this.#change('target/f', ['rename', at('busy/source'), at('target/f')]);
		for (const path of ['early/f', 'quiet/f', 'root', 'open/f', 'link/f']) await this.#expect(path, 'new');
	}

	async [Symbol.asyncDispose](): Promise<void> {
		await Promise.all(
			[this.#writer, this.#shell, ...this.#readers].map(async agent => agent[Symbol.asyncDispose]()),
		);
	}
}

/**
 * Runs the schedule on new top-level names, which remain. It takes about 15 s.
 * @returns A description of each stale read.
 * @throws Error if a call fails or a reader loses quorum before any read was stale.
 */
export const checkReadsAfterWrites = async (roles: Roles): Promise<string[]> => {
	await using schedule = new Schedule(roles);
	await schedule.run().catch((error: unknown) => {
		if (schedule.staleReads.length === 0) throw error;
	});
	return [...new Set(schedule.staleReads)];
};
