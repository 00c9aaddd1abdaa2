/** Calls the functions of a worker thread that runs only while it is used. Such a thread may block, and takes 10 MiB. */
import {parentPort, Worker} from 'node:worker_threads';
import {describeCauses} from '../errors.ts';
import {getSystemCode} from '../posix/errno.ts';
import {unrefClock} from './wait.ts';

type ThreadFunctions = Readonly<Record<string, (...args: never[]) => unknown>>;
type ThreadCall = readonly [id: number, name: string, args: readonly unknown[]];
type Reply = {readonly id: number} & (
	| {readonly result: unknown}
	| {readonly failure: string; readonly code: string | undefined}
);

/** Serves a `CallThread`. Call it in the thread's module. */
export const serveCalls = (functions: ThreadFunctions): void => {
	const call = async ([id, name, args]: ThreadCall): Promise<Reply> => {
		try {
			// The compiler has checked the arguments where the call is made.
			return {id, result: await (functions[name] as (...values: readonly unknown[]) => unknown)(...args)};
		} catch (error) {
			return {id, failure: describeCauses(error), code: getSystemCode(error)};
		}
	};
	// Null ends the thread.
	parentPort!.on('message', (message: ThreadCall | null) => {
		if (message === null) parentPort!.close();
		else void call(message).then(reply => parentPort!.postMessage(reply));
	});
};

export class CallThread<Functions extends ThreadFunctions> {
	readonly #module: URL;
	readonly #idleMs: number;
	readonly #isKept: () => boolean;
	readonly #pending = new Map<number, PromiseWithResolvers<unknown>>();
	#worker: Worker | undefined;
	#cancelEnd = (): void => undefined;
	#lastId = 0;

	/** @param idleMs The thread ends after this long without a call, unless `isKept` returns true then. */
	constructor(module: URL, idleMs: number, isKept = (): boolean => false) {
		this.#isKept = isKept;
		this.#module = module;
		this.#idleMs = idleMs;
	}

	/** Starts the thread ahead of a call, or postpones its end. */
	start(): Worker {
		this.#cancelEnd();
		this.#cancelEnd = unrefClock.after(this.#idleMs, () => this.#endIfIdle());
		if (this.#worker !== undefined) return this.#worker;
		const worker = new Worker(this.#module, {resourceLimits: {maxYoungGenerationSizeMb: 6}});
		worker.on('message', (reply: Reply) => this.#settle(reply));
		worker.on('error', (error: unknown) => {
			if (this.#worker !== worker) return;
			for (const id of this.#pending.keys())
				this.#settle({id, failure: describeCauses(error), code: undefined});
			this.#worker = undefined;
		});
		worker.unref();
		return (this.#worker = worker);
	}

	/**
	 * Arguments and results are cloned.
	 * @throws An error with the message and the `code` of the function's error.
	 */
	async call<Name extends keyof Functions & string>(
		name: Name,
		...args: Parameters<Functions[Name]>
	): Promise<Awaited<ReturnType<Functions[Name]>>> {
		const [worker, id, reply] = [this.start(), ++this.#lastId, Promise.withResolvers<unknown>()];
		worker.postMessage([id, name, args] satisfies ThreadCall);
		this.#pending.set(id, reply);
		worker.ref();
		// The cast is safe: the thread has run this function.
		return (await reply.promise) as Awaited<ReturnType<Functions[Name]>>;
	}

	#settle(reply: Reply): void {
		const {resolve, reject} = this.#pending.get(reply.id)!;
		this.#pending.delete(reply.id);
		if (this.#pending.size === 0) this.start().unref();
		if ('result' in reply) resolve(reply.result);
		else reject(Object.assign(new Error(reply.failure), {code: reply.code}));
	}

	#endIfIdle(): void {
		if (this.#pending.size > 0 || this.#worker === undefined) return;
		if (this.#isKept()) return void this.start();
		this.#worker.postMessage(null);
		this.#worker = undefined;
	}
}
