"""What a node is told, and sees afterwards, when another node has changed a name since it looked there last.

contradictions.py DIRECTORY OTHER PLAIN
    Looks at a name in DIRECTORY, changes it through OTHER, another node's way to the same directory, does something with it in DIRECTORY at
    once, and looks again. The same is done in PLAIN, a local directory, where nothing is remembered. Prints the differences as
    {"was > is: what was done": [[errno, what is there then] in PLAIN, the same in DIRECTORY]}, and how many cases there were.
    Then it opens directories, has them removed through OTHER, and does something in them when the node has noticed that.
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


# The servers decide, whatever the node remembers.
MAKING = {
    'mkdir': os.mkdir,
    'makedirs': lambda path: os.makedirs(path, exist_ok=True),
    'mknod': os.mkfifo,
    'symlink': lambda path: os.symlink('elsewhere', path),
    'link': lambda path: os.link(f'{os.path.dirname(path)}/file', path),
    'O_EXCL': opened(os.O_CREAT | os.O_EXCL | os.O_WRONLY),
    'rename a file to it': moved_to('file'),
    'rename a directory to it': moved_to('directory'),
}
# What they need beside the name: something of that kind, which has the kind for a name.
NEEDS = {'link': 'file', 'rename a file to it': 'file', 'rename a directory to it': 'directory'}
# For a second the kernel decides by what it remembers to be a file or a directory, as on every GlusterFS mount: not all go with all.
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


# In a directory that is open and was removed: what rm -r, find, ls -R, cp -r, chmod -R do there.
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
    """In a directory of its own, which `other` has made a moment ago."""
    path = f'{directory}/name'
    os.mkdir(other)
    KINDS[needed][0](f'{other}/{needed}')
    KINDS[was][0](f'{other}/name')
    kind_of(path)
    KINDS[was][1](f'{other}/name')
    KINDS[now][0](f'{other}/name')
    try:
        act(path)
        said = 'done'
    except OSError as error:
        said = name_of(error)
    return [said, kind_of(path)]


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
            *MAKING.items(),
            *((name, act) for name, (act, kinds) in USING.items() if was == 'nothing' or was in kinds),
        ]
    ]
    wrong = {}
    for n, (was, now, name, act) in enumerate(cases):
        needed = NEEDS.get(name, 'nothing')
        right = outcome(f'{plain}/{n}', f'{plain}/{n}', was, now, act, needed)
        found = outcome(f'{directory}/{n}', f'{other}/{n}', was, now, act, needed)
        # The path has changed under who walked it: true, and what any GlusterFS mount may say where there is an error anyway.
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
