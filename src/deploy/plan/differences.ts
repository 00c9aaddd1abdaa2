/** Formats a proposal, and the differences between two contents, using diff(1). */
import {spawnSync} from 'node:child_process';
import {mkdirSync, mkdtempSync, rmSync, writeFileSync} from 'node:fs';
import {tmpdir} from 'node:os';
import path from 'node:path';
import {type ScannedFile} from '../../store/tree/scan.ts';
import {displayPath} from '../../system/util/display-path.ts';
import {HekafsError} from '../../system/errors.ts';
import {type BytePath} from '../../system/util/byte-path.ts';
import {escapeContent} from '../../system/util/terminal-text.ts';
import {recognizeSecret, type RecognizedSecret} from './credentials.ts';
import {isPublicIn} from './exposure.ts';
import {formatAction} from './past-plan.ts';
import {readPresentFile} from './present-file.ts';
import {hasPrivateKey} from './private-keys.ts';
import {type Proposal, readEntryContent} from './proposal.ts';

/** One side of a comparison. */
export interface DiffSide {
	readonly label: string;
	readonly source: Buffer;
}

/** Two contents to compare. */
interface DiffPair {
	readonly from: DiffSide;
	readonly to: DiffSide;
}

/** How much content one process compares. Each file counts FILE_BYTES more. */
const BATCH_BYTES = 8 << 20;
const FILE_BYTES = 4096;

/** Returns the output of `diff -u` for each comparison. Runs one process, on copies in a private directory. */
const runDiffProgram = (comparisons: readonly DiffPair[]): readonly Buffer[] => {
	const directory = mkdtempSync(path.join(tmpdir(), 'hekafs-diff-'));
	try {
		for (const side of ['from', 'to'] as const) {
			mkdirSync(path.join(directory, side));
			for (const [i, comparison] of comparisons.entries())
				writeFileSync(path.join(directory, side, String(i)), comparison[side].source, {mode: 0o600});
		}
		const {error, status, stdout, stderr} = spawnSync('diff', ['-ru', 'from', 'to'], {
			cwd: directory,
			env: {...process.env, LC_ALL: 'C'},
			encoding: 'latin1',
			maxBuffer: Infinity,
		});
		if (error !== undefined || status === null || status > 1)
			throw new HekafsError('HEKAFS_PROGRAM_FAILED', `diff failed: ${stderr}`, {cause: error});
		// Each line of a content has a prefix, so it cannot pass for the start of another file.
		const outputs = new Map(
			stdout.split(/(?<=\n)(?=diff |Binary )/).map(text => [Number(/\d+/.exec(text)?.[0]), text]),
		);
		return comparisons.map(({from, to}, i) => {
			const text = outputs.get(i)!;
			if (text.startsWith('Binary'))
				return Buffer.from(`Binary files ${from.label} and ${to.label} differ\n`);
			const hunks = Buffer.from(text.slice(text.indexOf('\n@@') + 1), 'latin1');
			return Buffer.concat([Buffer.from(`--- ${from.label}\n+++ ${to.label}\n`), hunks]);
		});
	} finally {
		rmSync(directory, {recursive: true, force: true});
	}
};

/** Collects texts and unified diffs. It compares many files at once, because starting diff(1) takes longer than its work. */
export class DiffListing {
	readonly #format: (diff: Buffer) => Buffer;
	readonly #parts: Buffer[] = [];
	/** By their index in `#parts`. */
	readonly #pending = new Map<number, DiffPair>();
	#pendingBytes = 0;

	/** @param format Is applied to each diff. */
	constructor(format: (diff: Buffer) => Buffer) {
		this.#format = format;
	}

	addText(text: Buffer): void {
		this.#parts.push(text);
	}

	/** Shows no content if a side has a private key. Throws as `finish`. */
	addDiff(from: DiffSide, to: DiffSide): void {
		if (from.source.equals(to.source)) return;
		if (hasPrivateKey(from.source) || hasPrivateKey(to.source)) {
			const text = `Files ${from.label} and ${to.label} differ; the private key is not shown\n`;
			this.addText(this.#format(Buffer.from(text)));
			return;
		}
		this.#pending.set(this.#parts.length, {from, to});
		this.addText(Buffer.alloc(0));
		this.#pendingBytes += from.source.length + to.source.length + FILE_BYTES;
		if (this.#pendingBytes >= BATCH_BYTES) this.#comparePending();
	}

	/**
	 * Returns all parts in order.
	 * @throws HekafsError HEKAFS_PROGRAM_FAILED if diff(1) fails.
	 */
	finish(): Buffer {
		if (this.#pending.size > 0) this.#comparePending();
		return Buffer.concat(this.#parts);
	}

	#comparePending(): void {
		const diffs = runDiffProgram([...this.#pending.values()]);
		for (const [i, index] of [...this.#pending.keys()].entries())
			this.#parts[index] = this.#format(diffs[i]!);
		this.#pending.clear();
		this.#pendingBytes = 0;
	}
}

/** Returns one diff, as `DiffListing`. */
export const runDiff = (from: DiffSide, to: DiffSide): Buffer => {
	const listing = new DiffListing(diff => diff);
	listing.addDiff(from, to);
	return listing.finish();
};

/** Formats an entry's type, mode and owner. */
export const describeEntry = (entry: ScannedFile | undefined): string =>
	entry === undefined
		? 'absent'
		: `${entry.kind} ${entry.mode.toString(8).padStart(4, '0')} ${entry.uid}:${entry.gid}`;

/** Formats a new text file as a diff. */
const formatAddition = (label: string, content: Buffer): Buffer =>
	content.length === 0 || content.includes(0)
		? Buffer.alloc(0)
		: Buffer.concat([
				Buffer.from(`--- /dev/null\n+++ ${label}\n`),
				Buffer.from(`+${content.toString('latin1').replace(/\n$/, '').replaceAll('\n', '\n+')}\n`, 'latin1'),
			]);

/** Returns the two contents of a written entry, or the note that replaces them. Throws the system error. */
const readContents = (
	{current, proposed, source, contents, privateVersions}: Proposal,
	root: string,
	file: BytePath,
):
	| {readonly from: Buffer; readonly to: Buffer}
	| 'private content'
	| `${RecognizedSecret['kind']} that every user can read` => {
	const [before, after] = [current.get(file), proposed.get(file)];
	if (!isPublicIn([proposed, current], file)) return 'private content';
	const to = contents?.get(file) ?? readEntryContent(source, file, after);
	const secret = after!.kind === 'file' ? recognizeSecret(file, to) : undefined;
	if (secret !== undefined) return `${secret.kind} that every user can read`;
	if (privateVersions?.has(file) === true || (before !== undefined && !isPublicIn([current], file)))
		return 'private content';
	if (before?.kind !== 'file') return {from: readEntryContent(root, file, before), to};
	const {content: from, isPrivate} = readPresentFile(root, file);
	return isPrivate || recognizeSecret(file, from) !== undefined ? 'private content' : {from, to};
};

/**
 * Lists a proposal's changes. The output of a deployment often ends up in a log, so it never has a recognized secret, or
 * a content that not every user can read.
 * @param root The mount point.
 * @param colour If given, each written file gets a unified diff, to which this is applied.
 */
export const formatProposal = (
	proposal: Proposal,
	root: string,
	colour?: (diff: Buffer) => Buffer,
): Buffer => {
	const format = (diff: Buffer): Buffer => colour!(escapeContent(diff));
	const listing = new DiffListing(format);
	for (const change of proposal.changes) {
		const {what, kind, path: file} = change;
		const [label, before, after] = [
			displayPath(file),
			proposal.current.get(file),
			proposal.proposed.get(file),
		];
		const states = [...new Set([before, after].flatMap(entry => (entry ? describeEntry(entry) : [])))];
		const notes = what === 'make' || states.length > 1 ? [states.join(' -> ')] : [];
		const contents =
			what === 'remove' || kind === 'directory' ? undefined : readContents(proposal, root, file);
		// A mode among the notes shows by itself that the content is private.
		if (typeof contents === 'string' && (contents !== 'private content' || notes.length === 0))
			notes.push(contents);
		const note = notes.length > 0 ? ` (${notes.join(', ')})` : '';
		listing.addText(Buffer.from(`${formatAction(change).trimEnd()}${note}\n`));
		if (colour === undefined || typeof contents !== 'object') continue;
		if (before === undefined) listing.addText(format(formatAddition(label, contents.to)));
		else listing.addDiff({label, source: contents.from}, {label, source: contents.to});
	}
	return listing.finish();
};
