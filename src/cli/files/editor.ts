/** The editor of `hfs_config edit`, and the private copies that it works on. */
import {spawn} from 'node:child_process';
import {createHash} from 'node:crypto';
import {once} from 'node:events';
import * as fs from 'node:fs';
import {dirname, resolve} from 'node:path';
import {isDeepStrictEqual} from 'node:util';
import * as z from 'zod';
import {type Draft, type EncodedDraft, LINE_MAX_BYTES} from '../../grants/deployer/protocol.ts';
import {fullPath} from '../../store/tree/scan.ts';
import {HekafsError} from '../../system/errors.ts';
import {assumeBytePath, type BytePath, listAncestors} from '../../system/util/byte-path.ts';
import {formatSize} from '../../system/util/format.ts';
import {realClock} from '../../system/util/wait.ts';
import {type CommandContext, type Holder} from '../context.ts';
import {ignoreEvent} from '../terminal.ts';

export interface Editor {
	/**
	 * Lets the user edit the files, and returns those that exist afterwards.
	 * @param bases For each file, `hashContent` of its content in the tree.
	 * @throws HekafsError HEKAFS_PROGRAM_FAILED.
	 */
	edit(drafts: readonly Draft[], bases: readonly string[]): Promise<Draft[]>;
	/** Removes the copies, or names their directory if they have work that is not saved. */
	close(isSaved: boolean): void;
}

export const hashContent = (content: Buffer): string => createHash('sha256').update(content).digest('hex');

/** An editor that exits sooner, and has written no file, may have passed the files to another process. */
const EDITING_MIN_MS = 3000;

/** The variables may contain options, so a shell runs the editor, as in git(1). */
const runEditor = async (files: readonly string[]): Promise<void> => {
	const editor = process.env['VISUAL'] || process.env['EDITOR'] || '"$(command -v editor || echo vi)"';
	// Ctrl-C is meant for the editor.
	using _interrupts = ignoreEvent(process, 'SIGINT');
	const [status] = (await once(
		spawn('sh', ['-c', `trap : INT; ${editor} "$@"`, 'sh', ...files], {stdio: 'inherit'}),
		'exit',
	)) as [number | null];
	if (status !== 0)
		throw new HekafsError(
			'HEKAFS_PROGRAM_FAILED',
			status === 127 ? 'the editor is not installed' : 'the editor has failed',
			{remedy: 'Nothing was changed. To choose another editor, set VISUAL or EDITOR.'},
		);
};

/** Runs the editor on this machine. */
export class LocalEditor implements Editor {
	readonly #context: Pick<CommandContext, 'terminal' | 'signal'>;
	/** Not an `UnpackDirectory`, which the next command would remove after a crash or a lost connection. */
	readonly #directory = fs.mkdtempSync(resolve(process.env['TMPDIR'] ?? '/var/tmp', 'hekafs-edit-'));
	readonly #bases = new Map<BytePath, string>();
	#mayBeOpen = false;

	constructor(context: Pick<CommandContext, 'terminal' | 'signal'>) {
		this.#context = context;
	}

	async edit(drafts: readonly Draft[], bases: readonly string[]): Promise<Draft[]> {
		for (const [i, {path, content, mode}] of drafts.entries()) {
			const file = this.#locate(path);
			this.#bases.set(path, bases[i]!);
			if (fs.existsSync(file) && fs.readFileSync(file).equals(content)) continue;
			fs.mkdirSync(dirname(file), {recursive: true});
			// A full disk must not truncate the user's work.
			const temporary = `${this.#directory}/.hekafs`;
			fs.writeFileSync(temporary, content, {mode});
			fs.renameSync(temporary, file);
		}
		await this.#waitForUser(drafts.map(({path}) => this.#locate(path)));
		return this.#read(drafts.map(({path}) => path));
	}

	close(isSaved: boolean): void {
		const paths = [...this.#bases.keys()];
		const {size} = new Set(paths.flatMap(path => [path, ...listAncestors(path)]));
		const hasWork = (): boolean =>
			this.#mayBeOpen ||
			this.#read(paths).some(({path, content}) => hashContent(content) !== this.#bases.get(path)) ||
			// An editor that has crashed may have left the work in a swap file.
			fs.readdirSync(this.#directory, {recursive: true}).length > size;
		if (isSaved || !hasWork()) fs.rmSync(this.#directory, {recursive: true});
		else this.#context.terminal.err(`hfs_config: your copies are in ${this.#directory}\n`);
	}

	#locate(path: BytePath): string {
		return fullPath(this.#directory, path).toString();
	}

	#read(paths: readonly BytePath[]): Draft[] {
		return paths.flatMap(path => {
			const stats = fs.statSync(this.#locate(path), {throwIfNoEntry: false});
			return stats ? [{path, content: fs.readFileSync(this.#locate(path)), mode: stats.mode & 0o777}] : [];
		});
	}

	async #waitForUser(files: readonly string[]): Promise<void> {
		// The content counts too, because two writes within one tick of the kernel's clock have the same ctime.
		const readStates = () =>
			files.map(file => {
				const stats = fs.statSync(file, {throwIfNoEntry: false});
				return stats && [stats.ino, stats.ctimeMs, fs.readFileSync(file)];
			});
		const [{terminal, signal}, states, startMs] = [this.#context, readStates(), realClock.now()];
		await runEditor(files);
		if (realClock.now() - startMs >= EDITING_MIN_MS || !isDeepStrictEqual(readStates(), states)) return;
		this.#mayBeOpen = true;
		const problem = 'the editor has returned at once';
		const question = `hfs_config: ${problem}. If it is still open, save the files. Then press Enter. `;
		if (typeof (await terminal.ask(question, signal)) !== 'string')
			throw new HekafsError('HEKAFS_PROGRAM_FAILED', problem, {
				remedy: "Nothing was changed. Set VISUAL to a command that waits, such as 'code --wait'.",
			});
		this.#mayBeOpen = false;
	}
}

/** Leaves room in a line for base64 and the names. */
const DRAFTS_MAX_BYTES = LINE_MAX_BYTES / 2;

/** @throws HekafsError HEKAFS_REFUSED if the files are too large for one message. */
export const encodeDrafts = (drafts: readonly Draft[]): EncodedDraft[] => {
	if (drafts.reduce((sum, {content}) => sum + content.length, 0) > DRAFTS_MAX_BYTES)
		throw new HekafsError(
			'HEKAFS_REFUSED',
			`with a grant, edit takes at most ${formatSize(DRAFTS_MAX_BYTES)}`,
			{
				remedy: 'Nothing was changed. Use hfs_config apply.',
			},
		);
	return drafts.map(draft => ({...draft, content: draft.content.toString('base64')}));
};

export const decodeDrafts = (drafts: readonly EncodedDraft[]): Draft[] =>
	drafts.map(draft => ({...draft, content: Buffer.from(draft.content, 'base64')}));

/** Returns the editor on a holder's machine. It can return only the files that it was given. */
export const createHolderEditor = (holder: Holder, signal: AbortSignal): Editor => ({
	async edit(drafts, bases) {
		const path = z.enum(drafts.map((each): string => each.path)).transform(assumeBytePath);
		const schema = z.array(z.object({path, content: z.string(), mode: z.int().min(0).max(0o777)}));
		return decodeDrafts(
			await holder.ask({kind: 'edit', drafts: encodeDrafts(drafts), bases}, signal)(schema),
		);
	},
	close: isSaved => holder.send({kind: 'close-editor', isSaved}),
});
