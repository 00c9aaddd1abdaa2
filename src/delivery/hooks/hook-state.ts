/** Persists what each hook has processed. */
import {readFileSync} from 'node:fs';
import {mkdir, open, rename, rm} from 'node:fs/promises';
import {join} from 'node:path';
import * as z from 'zod';
import {decodeJson} from '../../membership/decode.ts';
import {type PluginsReport} from '../../membership/report.ts';
import {timeSchema} from '../../membership/schema.ts';
import {getSystemCode} from '../../system/posix/errno.ts';
import {assumeBytePath, type BytePath} from '../../system/util/byte-path.ts';
import {type FileStamps} from './hook-schedule.ts';
import {type LostNode, lostNodesSchema} from '../rollout/protocol.ts';

/** The state of one hook that survives a restart. HekaFS 0.5.0 stored only `files` and `unfinished`. */
export interface SavedHookState {
	/** The stamps of the last successful run. */
	readonly files: FileStamps;
	/** When that run began. */
	readonly succeededAt?: string | undefined;
	/** The last finished run. */
	readonly last?: PluginsReport['hooks'][number]['last'] | undefined;
	/** Whether a run has started since, and has not succeeded. */
	readonly unfinished?: boolean | undefined;
	/** See `HookSchedule.unconfirmed`. */
	readonly unconfirmed?: readonly BytePath[] | undefined;
	/** The connections that worked before the unfinished run. */
	readonly links?: readonly string[] | undefined;
	readonly lost?: readonly LostNode[] | undefined;
}

const stateSchema = z.object({
	format: z.literal(1),
	// z.record would drop a file named `__proto__`.
	files: z
		.custom<object>(value => typeof value === 'object' && value !== null)
		.transform(
			value =>
				new Map(
					Object.entries(value).filter((pair): pair is [BytePath, string] => typeof pair[1] === 'string'),
				),
		),
	succeededAt: timeSchema.optional(),
	last: z.object({at: timeSchema, exitCode: z.int().nullable(), tookMs: z.int()}).nullish(),
	unfinished: z.boolean().optional(),
	unconfirmed: z.array(z.string().transform(assumeBytePath)).optional(),
	links: z.array(z.string()).optional(),
	lost: lostNodesSchema.optional(),
});

/** Stores one JSON file per hook. */
export class HookStateStore {
	readonly #directory: string;

	constructor(directory: string) {
		this.#directory = directory;
	}

	/** Returns a hook's state. A missing or corrupt file counts as empty, so the hook runs once for all its files. */
	read(name: string): SavedHookState {
		try {
			const decoded = decodeJson(readFileSync(this.#stateFile(name)), stateSchema, Infinity);
			if (decoded.ok) return decoded.value;
		} catch (error) {
			if (getSystemCode(error) === undefined) throw error;
		}
		return {files: new Map()};
	}

	/** Replaces a hook's state atomically. If this rejects, the old state remains. */
	async write(name: string, state: SavedHookState): Promise<void> {
		await mkdir(this.#directory, {recursive: true, mode: 0o700});
		const temporary = `${this.#stateFile(name)}.new`;
		const handle = await open(temporary, 'w', 0o600);
		try {
			await handle.writeFile(JSON.stringify({format: 1, ...state, files: Object.fromEntries(state.files)}));
			await handle.sync();
		} finally {
			await handle.close();
		}
		await rename(temporary, this.#stateFile(name));
	}

	/** Deletes a hook's state. */
	async delete(name: string): Promise<void> {
		await rm(this.#stateFile(name), {force: true});
	}

	#stateFile(name: string): string {
		return join(this.#directory, `${name}.json`);
	}
}
