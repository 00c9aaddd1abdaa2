"""Checks what system calls return in an open directory that another node has removed.

removed-directories.py DIRECTORY OTHER PLAIN
    Opens a directory in DIRECTORY, removes it through OTHER (the same directory on another node), and operates in it. Repeats this in
    PLAIN, a local directory that serves as the reference. Prints the number of cases and the differences, as
    {"operation": [result in PLAIN, result in DIRECTORY]}.
"""
import errno, json, os, shutil, signal, sys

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


def outcome_in_removed(directory, other, act):
    os.makedirs(f'{other}/below')
    os.close(os.open(f'{other}/file', os.O_CREAT))
    for name in ('below', 'file'):
        os.lstat(f'{directory}/{name}')
    fd = os.open(directory, os.O_RDONLY)
    try:
        shutil.rmtree(other)
        act(fd)
        return 'done'
    except OSError as error:
        return errno.errorcode[error.errno]
    finally:
        os.close(fd)


def main():
    directory, other, plain = sys.argv[1:]
    signal.alarm(150)
    wrong = {}
    for name, act in IN_REMOVED.items():
        right = outcome_in_removed(f'{plain}/{name}', f'{plain}/{name}', act)
        found = outcome_in_removed(f'{directory}/{name}', f'{other}/{name}', act)
        if found != right:
            wrong[name] = [right, found]
    print(json.dumps({'cases': len(IN_REMOVED), 'wrong': wrong}))


main()
