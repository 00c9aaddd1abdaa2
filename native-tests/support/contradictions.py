"""Checks what system calls return on a node that has cached a name which another node has since changed.

contradictions.py DIRECTORY OTHER PLAIN
    Looks up a name in DIRECTORY, changes it through OTHER (the same directory on another node), immediately operates on it in
    DIRECTORY, and looks it up again. Repeats this in PLAIN, a local directory that serves as the reference. Prints the number of
    cases and the differences, as {"old > new: operation": [[errno, resulting file type] in PLAIN, the same in DIRECTORY]}.
    It also operates in open directories that were removed through OTHER, once the node has noticed the removal.
"""
import errno, json, os, shutil, signal, stat, sys, time

KINDS = {
    'nothing': (lambda path: None, lambda path: None),
    'file': (lambda path: os.close(os.open(path, os.O_CREAT | os.O_EXCL)), os.unlink),
    'directory': (os.mkdir, os.rmdir),
    'link': (lambda path: os.symlink('nowhere', path), os.unlink),
}


def opened(flags):
    return lambda path: os.close(os.open(path, flags))


def moved_to(name):
    return lambda path: os.rename(f'{os.path.dirname(path)}/{name}', path)


# Operations that create the name. The servers decide the result, whatever the node has cached.
CREATING = {
    'mkdir': os.mkdir,
    'makedirs': lambda path: os.makedirs(path, exist_ok=True),
    'mknod': os.mkfifo,
    'symlink': lambda path: os.symlink('elsewhere', path),
    'link': lambda path: os.link(f'{os.path.dirname(path)}/file', path),
    'O_EXCL': opened(os.O_CREAT | os.O_EXCL | os.O_WRONLY),
    'rename a file to it': moved_to('file'),
    'rename a directory to it': moved_to('directory'),
}
# The source that an operation needs. It is created under the name of its file type.
NEEDS = {'link': 'file', 'rename a file to it': 'file', 'rename a directory to it': 'directory'}
# As on any GlusterFS mount, the kernel trusts a cached file type for a second, so each operation lists the types it
# is tested on.
USING = {
    'unlink': (os.unlink, ('file',)),
    'rmdir': (os.rmdir, ('directory',)),
    'rename it': (lambda path: os.rename(path, f'{path}.moved'), ('file', 'directory')),
    'chmod': (lambda path: os.chmod(path, 0o700), ('file', 'directory')),
    'O_CREAT': (opened(os.O_CREAT | os.O_WRONLY), ('file',)),
    'O_TRUNC': (opened(os.O_TRUNC | os.O_WRONLY), ('file',)),
    'read': (opened(os.O_RDONLY), ('file', 'directory')),
    'list': (os.listdir, ('directory',)),
    'mkdir in it': (lambda path: os.mkdir(f'{path}/new'), ('directory',)),
    'stat': (os.lstat, ()),
}


# What rm -r, find, ls -R, cp -r and chmod -R do in an open directory that has been removed.
IN_REMOVED = {
    'fstat': os.fstat,
    'list': os.listdir,
    'stat': lambda fd: os.stat('file', dir_fd=fd),
    'read': lambda fd: os.open('file', os.O_RDONLY, dir_fd=fd),
    'list below': lambda fd: os.open('below', os.O_RDONLY | os.O_DIRECTORY, dir_fd=fd),
    'chmod': lambda fd: os.chmod('file', 0o700, dir_fd=fd),
    'unlink': lambda fd: os.unlink('file', dir_fd=fd),
    'rmdir': lambda fd: os.rmdir('below', dir_fd=fd),
    'rename': lambda fd: os.rename('file', 'moved', src_dir_fd=fd, dst_dir_fd=fd),
}


def name_of(error):
    return errno.errorcode[error.errno]


def kind_of(path):
    try:
        return stat.filemode(os.lstat(path).st_mode)[0]
    except OSError as error:
        return name_of(error)


def outcome(directory, other, was, now, act, needed):
    """Runs one case in a new directory, which is created through `other`."""
    path = f'{directory}/name'
    os.mkdir(other)
    KINDS[needed][0](f'{other}/{needed}')
    KINDS[was][0](f'{other}/name')
    kind_of(path)
    KINDS[was][1](f'{other}/name')
    KINDS[now][0](f'{other}/name')
    try:
        act(path)
        result = 'done'
    except OSError as error:
        result = name_of(error)
    return [result, kind_of(path)]


def outcome_in_removed(directory, other, act):
    os.makedirs(f'{other}/below')
    KINDS['file'][0](f'{other}/file')
    for name in ('below', 'file'):
        kind_of(f'{directory}/{name}')
    fd = os.open(directory, os.O_RDONLY)
    try:
        shutil.rmtree(other)
        while kind_of(directory) != 'ENOENT':
            time.sleep(0.01)
        act(fd)
        return 'done'
    except OSError as error:
        return name_of(error)
    finally:
        os.close(fd)


def main():
    directory, other, plain = sys.argv[1:]
    signal.alarm(150)
    cases = [
        (was, now, name, act)
        for was in ('nothing', 'file', 'directory')
        for now in KINDS
        for name, act in [
            *CREATING.items(),
            *((name, act) for name, (act, kinds) in USING.items() if was == 'nothing' or was in kinds),
        ]
    ]
    wrong = {}
    for n, (was, now, name, act) in enumerate(cases):
        needed = NEEDS.get(name, 'nothing')
        right = outcome(f'{plain}/{n}', f'{plain}/{n}', was, now, act, needed)
        found = outcome(f'{directory}/{n}', f'{other}/{n}', was, now, act, needed)
        # ESTALE means that the path changed during the walk. Any GlusterFS mount may return it for a call
        # that fails anyway.
        if found[0] == 'ESTALE' and right[0] != 'done':
            found[0] = right[0]
        if found != right:
            wrong[f'{was} > {now}: {name}'] = [right, found]
    for name, act in IN_REMOVED.items():
        right = outcome_in_removed(f'{plain}/{name}', f'{plain}/{name}', act)
        found = outcome_in_removed(f'{directory}/{name}', f'{other}/{name}', act)
        if found != right:
            wrong[f'in a removed directory: {name}'] = [right, found]
    print(json.dumps({'cases': len(cases) + len(IN_REMOVED), 'wrong': wrong}))


main()
