"""Uses files that too few servers have (gluster/denied-files.test.ts): denied.py MOUNT

Each call has a directory of its name, and means the file `f` in it. At SIGUSR1 the calls begin that make a name, at
SIGUSR2 the others. Prints what became of each call, as JSON.
"""
import errno
import json
import os
import signal
import sys
from concurrent.futures import ThreadPoolExecutor

MAKERS = {
    'create': lambda path: os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND),
    'mkdir': os.mkdir,
    'symlink': lambda path: os.symlink('refused', path),
    'mkfifo': os.mkfifo,
    'link': lambda path: os.link('other', path),
}
# The kernel has no dentry for these, and one for the next two.
LOOKUPS = {'stat': os.stat, 'open': lambda path: os.open(path, os.O_RDONLY)}
BY_NAME = {'rename': lambda path: os.rename(path, path + '.old'), 'unlink': os.unlink}
BY_DESCRIPTOR = {
    'write': lambda fd: os.write(fd, b'x'),
    'ftruncate': lambda fd: os.ftruncate(fd, 1),
    'fsync': os.fsync,
    'fallocate': lambda fd: os.posix_fallocate(fd, 0, 9),
}


def outcome(call, subject):
    try:
        call(subject)
        return 'done'
    except OSError as error:
        return errno.errorcode[error.errno]


signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1, signal.SIGUSR2])
os.chdir(sys.argv[1])
open('other', 'w').close()
descriptors = {name: os.open(f'{name}/f', os.O_RDWR) for name in [*BY_NAME, *BY_DESCRIPTOR]}
for name in MAKERS:
    os.stat(name)
print('opened', flush=True)

with ThreadPoolExecutor(16) as pool:
    signal.sigwait([signal.SIGUSR1])
    calls = {name: pool.submit(outcome, call, f'{name}/f') for name, call in MAKERS.items()}
    signal.sigwait([signal.SIGUSR2])
    calls |= {name: pool.submit(outcome, call, f'{name}/f') for name, call in (LOOKUPS | BY_NAME).items()}
    calls |= {name: pool.submit(outcome, call, descriptors[name]) for name, call in BY_DESCRIPTOR.items()}
print(json.dumps({name: call.result() for name, call in calls.items()}))
