/** Validated files: concurrent writers, lost replies, and removal of files that were created for rejected content. */
import test from 'ava';
import {type ValidationRequest} from '../../../src/deploy/validators/validation-service.ts';
import {type Caller, type FilesystemOps, type SetAttr} from '../../../src/fuse/filesystem.ts';
import {ValidatorClient, type ValidationMessage} from '../../../src/overlay/validation/validator-client.ts';
import {ValidatorPatterns, createPatternBuffer} from '../../../src/overlay/tables/validator-patterns.ts';
import {createRestoredFileBuffer, RestoredFiles} from '../../../src/overlay/tables/restored-files.ts';
import {Restorer} from '../../../src/overlay/validation/restorer.ts';
import {StagedWrites} from '../../../src/overlay/validation/staged-writes.ts';
import {type Guard} from '../../../src/overlay/guard.ts';
import {createHandleBuffer} from '../../../src/overlay/tables/handle-layout.ts';
import {HandleTable} from '../../../src/overlay/tables/handle-table.ts';
import {createInodeBuffer, ROOT_NODEID} from '../../../src/overlay/tables/inode-layout.ts';
import {InodeTable} from '../../../src/overlay/tables/inode-table.ts';
import {createSlabBuffer} from '../../../src/overlay/tables/slab.ts';
import {type FoundFile, type ContentReader} from '../../../src/overlay/validation/read-content.ts';
import {CONTENT_MAX_BYTES} from '../../../src/overlay/tables/staged-file.ts';
import {
	createStagingBuffer,
	restoreStaging,
	type StagedRecord,
	saveStaging,
	StagingTable,
} from '../../../src/overlay/tables/staging-table.ts';
import {withValidation} from '../../../src/overlay/validation/with-validation.ts';
import {sendResult} from '../../../src/overlay/main-thread-call.ts';
import {Errno, isErrno} from '../../../src/system/posix/errno.ts';
import {O} from '../../../src/system/posix/files.ts';
import {STATX, STATX_SIZE, S_IFREG} from '../../../src/system/posix/statx.ts';
import {recordingOps} from '../../support/recording-ops.ts';

const caller = {uid: 0, gid: 0, pid: 1} as Caller;
const NAME = Buffer.from('a.json');
const TRUNCATE_TO_ZERO: SetAttr = {
	fh: undefined,
	mode: undefined,
	uid: undefined,
	gid: undefined,
	size: 0n,
	atime: undefined,
	mtime: undefined,
	killSuidgid: false,
};

/** A fake backing filesystem with a single validated name. Content that is empty or contains `bad` is rejected. */
class SingleFileBacking {
	hasLostLock = false;
	content: Buffer | undefined;
	readonly checked: string[] = [];
	/** The files below a renamed name. */
	below: readonly FoundFile[] = [];
	/** Error that the next write returns although it takes effect. */
	lostReplyError = 0;
	/** Whether requests are resent after a crash. */
	isResent = false;
	/** Called after a write takes effect and before its reply. */
	onWritten = (): void => undefined;
	readonly stagingBuffer = createStagingBuffer();
	accepts = (text: string): boolean => text !== '' && !text.includes('bad');
	readonly ops: FilesystemOps;
	readonly backing: Partial<FilesystemOps>;
	readonly #handles: HandleTable;
	readonly #inodes: InodeTable;
	#createdCount = 0;

	constructor() {
		const handles = {handles: createHandleBuffer(64), texts: createSlabBuffer(4096)};
		const inodes = new InodeTable({nodes: createInodeBuffer(1024), names: createSlabBuffer(1 << 16)});
		this.#handles = new HandleTable(handles);
		this.#inodes = inodes;
		this.backing = this.#backing();
		const {ops} = recordingOps(this.backing);
		const patterns = new ValidatorPatterns(createPatternBuffer());
		patterns.publish(['*.json']);
		const staging = new StagingTable(this.stagingBuffer);
		const table = new HandleTable(handles);
		const validator = new ValidatorClient(
			message => this.#reply(message),
			() => undefined,
		);
		const read = (): Buffer | number => {
			const content = this.content ?? Buffer.alloc(0);
			return content.length > CONTENT_MAX_BYTES ? Errno.EFBIG : content;
		};
		// Cast: only these methods are used here, and the rest needs a mount.
		const reader = {
			readHandle: read,
			readInode: read,
			readTree: () => this.below,
		} as unknown as ContentReader;
		// Cast: a partial fake that runs each mutation directly, because this test has no mount.
		const guard = {
			hasLostLock: () => this.hasLostLock,
			memoryOnly: false,
			refusing: false,
			isResent: () => this.isResent,
			admit: (run: () => unknown) => run(),
		} as unknown as Guard;
		const restorer = new Restorer({
			ops,
			inodes,
			guard,
			restored: new RestoredFiles(createRestoredFileBuffer()),
		});
		const stagedWrites = new StagedWrites({
			restorer,
			ops,
			staging,
			patterns,
			reader,
			validator,
			inodes,
			handles: table,
			guard,
		});
		this.ops = withValidation(ops, {
			staging,
			stagedWrites,
			reader,
			validator,
			restorer,
			guard,
			handles: table,
		});
	}

	get text(): string | undefined {
		return this.content?.toString();
	}

	/** Acts like `echo TEXT > a.json` up to the write. Returns the open file or a negative errno. */
	make(text: string): {readonly nodeid: number; readonly fh: number} | Errno {
		const made = this.ops.create(caller, ROOT_NODEID, NAME, O.WRONLY, 0o644);
		if (isErrno(made)) return made;
		const file = {nodeid: made.entry.nodeid, fh: made.open.fh};
		this.write(file, text);
		return file;
	}

	open(nodeid: number, flags: number = O.TRUNC): {readonly nodeid: number; readonly fh: number} | Errno {
		const opened = this.ops.open(caller, nodeid, O.WRONLY | flags, false);
		return isErrno(opened) ? opened : {nodeid, fh: opened.fh};
	}

	write({nodeid, fh}: {readonly nodeid: number; readonly fh: number}, text: string, flags = 0): void {
		if (text !== '') this.ops.write(caller, nodeid, fh, 0n, flags, Buffer.from(text), false);
	}

	/** Returns the result of close(2). */
	close({nodeid, fh}: {readonly nodeid: number; readonly fh: number}): number {
		return this.ops.flush(caller, nodeid, fh, 0n);
	}

	/** Sends the RELEASE that follows close(2) asynchronously. */
	release({nodeid, fh}: {readonly nodeid: number; readonly fh: number}): void {
		this.ops.release(caller, nodeid, fh, undefined);
	}

	#reply(message: ValidationMessage): void {
		if (message.kind === 'take-removed') sendResult(message.replyBuffer, Errno.ENOENT);
		else if ('replyBuffer' in message)
			sendResult(
				message.replyBuffer,
				message.kind !== 'check' || this.#accepts(message.request) ? 0 : Errno.ECANCELED,
			);
	}

	#accepts({content}: ValidationRequest): boolean {
		const text = Buffer.from(content).toString();
		this.checked.push(text);
		return this.accepts(text);
	}

	#statx(): Buffer {
		const statx = Buffer.alloc(STATX_SIZE);
		statx.writeBigUInt64LE(BigInt(this.content?.length ?? 0), STATX.size);
		return statx;
	}

	#backing(): Partial<FilesystemOps> {
		const referenceInode = (): number =>
			this.#inodes.reference(
				{inoLow: this.#createdCount, inoHigh: 0, birth: 0, type: S_IFREG},
				ROOT_NODEID,
				NAME,
			);
		const entry = () => ({
			nodeid: referenceInode(),
			generation: 0,
			entryTimeoutMs: 0,
			attrTimeoutMs: 1000,
			statx: this.#statx(),
		});
		const open = (nodeid: number, flags: number) => ({
			fh: this.#handles.open({kind: 'file', nodeid, fd: 1000, generation: 1, flags}),
			openFlags: 0,
		});
		const put = (content: Buffer): void => {
			this.content = content;
		};
		return {
			lookup: () => (this.content === undefined ? Errno.ENOENT : entry()),
			forget: (nodeid, count) => void this.#inodes.forget(nodeid, count),
			create: (_caller, _parent, _name, flags) => {
				if (this.content !== undefined && (flags & O.EXCL) !== 0)
					return this.isResent ? Errno.EIO : Errno.EEXIST;
				if (this.content === undefined) {
					this.#createdCount++;
					put(Buffer.alloc(0));
				}
				const made = entry();
				return {entry: made, open: open(made.nodeid, flags)};
			},
			// Like the mount, allow opening an unlinked file that is still open.
			open: (_caller, nodeid, flags) => open(nodeid, flags),
			unlink: () => {
				this.#inodes.recordUnlink(referenceInode(), ROOT_NODEID, NAME, true);
				this.content = undefined;
				return 0;
			},
			getattr: () => ({statx: this.#statx(), attrTimeoutMs: 1000}),
			setattr: (_caller, _nodeid, {size}) => {
				if (size !== undefined) put(this.content!.subarray(0, Number(size)));
				return {statx: this.#statx(), attrTimeoutMs: 1000};
			},
			write: (_caller, _nodeid, _fh, offset, flags, data) => {
				const old = this.content!;
				const at = (flags & O.APPEND) === 0 ? Number(offset) : old.length;
				put(Buffer.concat([old.subarray(0, at), data, old.subarray(at + data.length)]));
				this.onWritten();
				const reply = this.lostReplyError || data.length;
				this.lostReplyError = 0;
				return reply;
			},
			release: (_caller, _nodeid, fh) => void this.#handles.close(fh),
			undo: ({fh}) => {
				if (fh !== undefined) this.#handles.close(fh);
			},
		};
	}
}

/** Unwraps the result of an operation that must succeed. */
const opened = <T>(result: T | Errno): T => {
	if (isErrno(result)) throw new Error(`errno ${result}`);
	return result;
};

test('keeps a file created for rejected content while other writers have it open', t => {
	const files = new SingleFileBacking();
	const first = opened(files.make(''));
	files.close(first);
	const second = opened(files.open(first.nodeid));
	files.write(second, 'good');
	files.release(first);
	t.is(files.text, '', 'the file stays for the second writer');
	t.is(files.close(second), 0);
	files.release(second);
	t.is(files.text, 'good');
});

test('content is not committed if its writer loses a lock before the close', t => {
	const files = new SingleFileBacking();
	const first = opened(files.make('good'));
	files.close(first);
	files.release(first);
	const late = opened(files.open(first.nodeid));
	files.write(late, 'good, but late');
	files.hasLostLock = true;
	t.is(files.close(late), Errno.EBADFD);
	files.hasLostLock = false;
	files.release(late);
	t.is(files.text, 'good');
});

test('the last of several writers removes the file if nothing was accepted', t => {
	const files = new SingleFileBacking();
	const first = opened(files.make(''));
	const second = opened(files.open(first.nodeid));
	const third = opened(files.open(first.nodeid));
	for (const [file, expected] of [
		[second, ''],
		[first, ''],
		[third, undefined],
	] as const) {
		files.write(file, 'bad');
		t.is(files.close(file), Errno.ECANCELED);
		files.release(file);
		t.is(files.text, expected);
	}
});

test('returns ESTALE for an open of a discarded file through a cached dentry', t => {
	const files = new SingleFileBacking();
	const first = opened(files.make('bad'));
	files.release(first);
	t.is(files.text, undefined);
	t.is(files.open(first.nodeid), Errno.ESTALE);
	const next = opened(files.make('good'));
	t.is(files.close(next), 0);
	t.is(files.text, 'good');
});

test('does not repeat an append whose reply was lost', t => {
	for (const lost of [Errno.EIO, Errno.ENOTCONN]) {
		const files = new SingleFileBacking();
		const first = opened(files.make('one\n'));
		t.is(files.close(first), 0);
		files.release(first);
		const second = opened(files.open(first.nodeid, O.APPEND));
		files.write(second, 'two\n', O.APPEND);
		files.write(second, 'three\n', O.APPEND);
		files.lostReplyError = lost;
		t.is(files.close(second), lost);
		files.release(second);
		t.is(files.text, 'one\ntwo\nthree\n');
	}
});

test('does not repeat an append that was in flight during a crash', t => {
	const files = new SingleFileBacking();
	const first = opened(files.make('one\n'));
	files.close(first);
	files.release(first);
	const second = opened(files.open(first.nodeid, O.APPEND));
	files.write(second, 'two\n', O.APPEND);
	let expected: readonly StagedRecord[] = [];
	files.onWritten = () => {
		expected = saveStaging(files.stagingBuffer, [second]);
		throw new Error('killed');
	};
	t.throws(() => files.close(second), {message: 'killed'});
	files.onWritten = () => undefined;
	restoreStaging(files.stagingBuffer, expected);
	t.is(files.close(second), Errno.EIO);
	files.release(second);
	t.is(files.text, 'one\ntwo\n');
});

test('opens a file that a crashed hekafsd created, and removes it if its content is rejected', t => {
	const files = new SingleFileBacking();
	files.backing.create!(caller, ROOT_NODEID, NAME, O.RDONLY, 0o644);
	files.isResent = true;
	const file = opened(files.make('bad'));
	t.is(files.close(file), Errno.ECANCELED);
	files.release(file);
	t.is(files.content, undefined);
});

test('applies a bare O_TRUNC on release unless another client has saved the file since', t => {
	const files = new SingleFileBacking();
	files.accepts = () => true;
	const first = opened(files.make('old'));
	files.close(first);
	files.release(first);

	const slow = opened(files.open(first.nodeid));
	const quick = opened(files.open(first.nodeid));
	files.write(quick, 'saved');
	t.is(files.close(quick), 0);
	files.release(quick);
	t.is(files.close(slow), 0);
	files.release(slow);
	t.is(files.text, 'saved');

	const only = opened(files.open(first.nodeid));
	t.is(files.close(only), 0);
	t.is(files.text, 'saved', 'a shell may write through another descriptor');
	files.release(only);
	t.is(files.text, '');
});

test('truncates an oversized file to 0 by name and by handle', t => {
	const files = new SingleFileBacking();
	files.accepts = text => text === '';
	const first = opened(files.make(''));
	files.release(first);
	const {nodeid} = first;

	files.content = Buffer.alloc(CONTENT_MAX_BYTES + 1);
	t.is(typeof files.ops.setattr(caller, nodeid, TRUNCATE_TO_ZERO), 'object');
	t.is(files.text, '');

	files.content = Buffer.alloc(CONTENT_MAX_BYTES + 1);
	const second = opened(files.open(nodeid, 0));
	t.is(typeof files.ops.setattr(caller, nodeid, {...TRUNCATE_TO_ZERO, fh: second.fh}), 'object');
	files.release(second);
	t.is(files.text, '');
});

test('returns EXDEV when validating a renamed directory takes too long', t => {
	const now = performance.now.bind(performance);
	let passedMs = 0;
	performance.now = () => passedMs;
	t.teardown(() => {
		performance.now = now;
	});
	const files = new SingleFileBacking();
	files.accepts = () => {
		passedMs += 3000;
		return true;
	};
	const move = (suffixes: readonly string[]): number => {
		files.below = suffixes.map(suffix => ({suffix: Buffer.from(suffix), content: Buffer.from(suffix)}));
		files.checked.length = 0;
		return files.ops.rename(caller, ROOT_NODEID, Buffer.from('old'), ROOT_NODEID, Buffer.from('new'), 0);
	};
	t.is(move(['/a', '/b']), 0);
	t.is(move(['/a', '/b', '/c', '/d']), Errno.EXDEV);
	t.deepEqual(files.checked, ['/a', '/b']);
	t.is(move(['']), 0);
});

test('disables attribute caching while content is staged', t => {
	const files = new SingleFileBacking();
	const first = opened(files.make('good'));
	const {nodeid, fh} = first;
	const replies = () => [
		files.ops.lookup(caller, ROOT_NODEID, NAME),
		files.ops.getattr(caller, nodeid, undefined),
		files.ops.setattr(caller, nodeid, {...TRUNCATE_TO_ZERO, size: undefined, mode: 0o600}),
	];
	for (const reply of replies()) t.like(reply, {attrTimeoutMs: 0});
	const writerView = opened(files.ops.getattr(caller, nodeid, fh));
	t.is(writerView.statx.readBigUInt64LE(STATX.size), 4n);
	files.close(first);
	for (const reply of replies()) t.like(reply, {attrTimeoutMs: 1000});
});
