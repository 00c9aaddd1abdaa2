/** Open files are reopened on the next mount under their current name, simulated on a local directory. */
import fs from 'node:fs';
import {tmpdir} from 'node:os';
import {join} from 'node:path';
import test, {type ExecutionContext} from 'ava';
import {type HandleReopenerParts, HandleReopener} from '../../../src/overlay/reopen-handles.ts';
import {createDirectoryBuffer, DirectoryCache} from '../../../src/overlay/tables/directory-fds.ts';
import {createHandleBuffer} from '../../../src/overlay/tables/handle-layout.ts';
import {HandleTable} from '../../../src/overlay/tables/handle-table.ts';
import {HeldLocks} from '../../../src/overlay/tables/held-locks.ts';
import {newIdentity, readIdentity} from '../../../src/overlay/tables/identity.ts';
import {createInodeBuffer, ROOT_NODEID} from '../../../src/overlay/tables/inode-layout.ts';
import {InodeTable} from '../../../src/overlay/tables/inode-table.ts';
import {InodeResolver, statAt} from '../../../src/overlay/inode-resolver.ts';
import {createSlabBuffer} from '../../../src/overlay/tables/slab.ts';
import {Errno} from '../../../src/system/posix/errno.ts';
import {O, openat, write} from '../../../src/system/posix/files.ts';
import {AT_FDCWD, cstring} from '../../../src/system/posix/libc.ts';
import {STATX_SIZE} from '../../../src/system/posix/statx.ts';

/** Creates a directory that serves as two generations, with `x.log` open in the first. */
const setUp = (t: ExecutionContext) => {
	const directory = fs.mkdtempSync(join(tmpdir(), 'hekafs-bindings-'));
	t.teardown(() => fs.rmSync(directory, {recursive: true}));
	const buffers = {handles: createHandleBuffer(16), texts: createSlabBuffer(4096)};
	const [handles, held] = [new HandleTable(buffers), new HeldLocks(buffers)];
	const inodes = new InodeTable({nodes: createInodeBuffer(1024), names: createSlabBuffer(1 << 16)});
	const directories = new DirectoryCache(createDirectoryBuffer());
	for (const generation of [1, 2])
		directories.add(
			{nodeid: ROOT_NODEID, inodeGeneration: 0, generation},
			openat(AT_FDCWD, cstring(directory), O.PATH | O.DIRECTORY | O.CLOEXEC),
		);
	const resolver = new InodeResolver(inodes, handles, directories);
	// Cast: a handle without locks needs no other part.
	const reopener = new HandleReopener({
		handles,
		held,
		resolver,
		root: {isFuse: false},
	} as unknown as HandleReopenerParts);
	const path = join(directory, 'x.log');
	fs.writeFileSync(path, '');
	const root = openat(AT_FDCWD, cstring(directory), O.PATH | O.DIRECTORY | O.CLOEXEC);
	const statx = Buffer.alloc(STATX_SIZE);
	statAt(root, cstring('x.log'), statx);
	const nodeid = inodes.reference(readIdentity(statx, newIdentity()), ROOT_NODEID, Buffer.from('x.log'));
	const fd = openat(root, cstring('x.log'), O.WRONLY | O.CLOEXEC);
	const fh = handles.open({kind: 'file', nodeid, fd, generation: 1, flags: O.WRONLY});
	const writeIn = (generation: number, text: string): number =>
		reopener.withHandle(fh, generation, handle => write(handle.fd, Buffer.from(text)));
	return {directory, path, writeIn, currentName: () => inodes.getDentry(nodeid)?.name.toString()};
};

test('reopens a file that another node has renamed', t => {
	const {directory, path, writeIn, currentName} = setUp(t);
	t.is(writeIn(1, 'a'), 1);
	fs.renameSync(path, `${path}.1`);
	fs.writeFileSync(path, 'new');
	for (let i = 0; i < 3000; i++) fs.writeFileSync(join(directory, `a-name-of-some-length-${i}`), '');
	t.is(writeIn(2, 'b'), 1);
	t.is(fs.readFileSync(`${path}.1`, 'utf8'), 'b');
	t.is(fs.readFileSync(path, 'utf8'), 'new');
	t.is(currentName(), 'x.log.1');
});

test('does not reopen a different file that has taken the name', t => {
	const {path, writeIn} = setUp(t);
	fs.writeFileSync(`${path}.new`, 'new');
	fs.renameSync(`${path}.new`, path);
	t.is(writeIn(2, 'b'), Errno.ESTALE);
	t.is(fs.readFileSync(path, 'utf8'), 'new');
});
