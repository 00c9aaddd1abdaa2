"""Performs file operations on request, so that one node's call can follow another's without starting a process.

agent.py DIRECTORY: reads one JSON array [operation, arguments...] per line and answers with {"value": ...} or
{"errno": "ENOENT"}. Paths are relative to DIRECTORY, and each call resolves the whole path. Descriptors have names.
"""
import errno, fcntl, json, os, stat, sys

base = sys.argv[1]
descriptors = {}
READ_BYTES = 1 << 16


def resolve(path):
    return os.path.join(base, path)


def change_directory(path):
    """From now on, paths are relative to the working directory, even if it is renamed."""
    global base
    os.chdir(resolve(path))
    base = ''


def read_to_end(fd):
    return b''.join(iter(lambda: os.read(fd, READ_BYTES), b'')).decode()


def with_file(path, flags, action):
    fd = os.open(resolve(path), flags, 0o644)
    try:
        return action(fd)
    finally:
        os.close(fd)


def writer(flags):
    return lambda path, text: with_file(path, os.O_WRONLY | flags, lambda fd: os.write(fd, text.encode()))


def describe(status):
    # The size of a directory depends on its history and on the filesystem.
    size = None if stat.S_ISDIR(status.st_mode) else status.st_size
    return {'mode': stat.filemode(status.st_mode), 'size': size, 'nlink': status.st_nlink}


def list_directory(path):
    with os.scandir(resolve(path)) as entries:
        return sorted(e.name + ('@' if e.is_symlink() else '/' if e.is_dir() else '') for e in entries)


def list_tree(path):
    """Lists all paths below a directory, with the suffixes of list_directory."""
    paths = [path + name for name in list_directory(path)]
    return paths + [below for child in paths if child.endswith('/') for below in list_tree(child)]


def open_descriptor(name, path, access):
    """Opens a regular file in place of the descriptor with this name."""
    fd = os.open(resolve(path), {'r': os.O_RDONLY, 'rw': os.O_RDWR}[access])
    if stat.S_ISDIR(os.fstat(fd).st_mode):
        os.close(fd)
        raise OSError(errno.EISDIR, path)
    close_descriptor(name)
    descriptors[name] = fd


def open_directory(name, path):
    close_descriptor(name)
    descriptors[name] = os.open(resolve(path), os.O_RDONLY | os.O_DIRECTORY)


def close_descriptor(name):
    if name in descriptors:
        os.close(descriptors.pop(name))


def descriptor(name):
    if name not in descriptors:
        raise OSError(errno.EBADF, name)
    return descriptors[name]


OPERATIONS = {
    'read': lambda path: with_file(path, os.O_RDONLY, read_to_end),
    'stat': lambda path: describe(os.stat(resolve(path))),
    'lstat': lambda path: describe(os.lstat(resolve(path))),
    'list': list_directory,
    'tree': lambda: list_tree(''),
    'readlink': lambda path: os.readlink(resolve(path)),
    'getxattr': lambda path, name: os.getxattr(resolve(path), name).decode(),
    'listxattr': lambda path: sorted(os.listxattr(resolve(path))),
    'create': writer(os.O_CREAT | os.O_EXCL),
    'write': writer(os.O_CREAT | os.O_TRUNC),
    'overwrite': writer(0),
    'append': writer(os.O_APPEND),
    'truncate': lambda path, size: os.truncate(resolve(path), size),
    'chmod': lambda path, mode: os.chmod(resolve(path), int(mode, 8)),
    'setxattr': lambda path, name, text: os.setxattr(resolve(path), name, text.encode()),
    'removexattr': lambda path, name: os.removexattr(resolve(path), name),
    'mkdir': lambda path: os.mkdir(resolve(path)),
    'rmdir': lambda path: os.rmdir(resolve(path)),
    'unlink': lambda path: os.unlink(resolve(path)),
    'rename': lambda old, new: os.rename(resolve(old), resolve(new)),
    'link': lambda old, new: os.link(resolve(old), resolve(new), follow_symlinks=False),
    'symlink': lambda target, path: os.symlink(target, resolve(path)),
    'chdir': change_directory,
    'open': open_descriptor,
    'opendir': open_directory,
    'close': close_descriptor,
    'readToEnd': lambda name: read_to_end(descriptor(name)),
    'pread': lambda name, offset: os.pread(descriptor(name), READ_BYTES, offset).decode(),
    'pwrite': lambda name, offset, text: os.pwrite(descriptor(name), text.encode(), offset),
    'fstat': lambda name: describe(os.fstat(descriptor(name))),
    'flist': lambda name: sorted(os.listdir(descriptor(name))),
    'flistxattr': lambda name: sorted(os.listxattr(descriptor(name))),
    'flock': lambda name: fcntl.flock(descriptor(name), fcntl.LOCK_EX | fcntl.LOCK_NB),
}

os.umask(0o022)
for line in sys.stdin:
    operation, *arguments = json.loads(line)
    try:
        answer = {'value': OPERATIONS[operation](*arguments)}
    except OSError as error:
        answer = {'errno': errno.errorcode[error.errno]}
    print(json.dumps(answer), flush=True)
