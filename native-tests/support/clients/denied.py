"""Operates on files that exist on too few servers (gluster/denied-files.test.ts): denied.py MOUNT

Each call operates on the file `f` in a directory named after the call. SIGUSR1 starts the calls that create a name, and
SIGUSR2 starts the others. Prints the result of each call as JSON.
"""
import errno
import json
import os
import signal
import sys
from concurrent.futures import ThreadPoolExecutor

CREATING_CALLS = {
    'create': lambda path: os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND),
    'mkdir': os.mkdir,
    'symlink': lambda path: os.symlink('refused', path),
    'mkfifo': os.mkfifo,
    'link': lambda path: os.link('other', path),
}
# The kernel has no cached dentry for LOOKUPS. It has one for BY_NAME and BY_DESCRIPTOR.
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
for name in CREATING_CALLS:
    os.stat(name)
print('opened', flush=True)

with ThreadPoolExecutor(16) as pool:
    signal.sigwait([signal.SIGUSR1])
    calls = {name: pool.submit(outcome, call, f'{name}/f') for name, call in CREATING_CALLS.items()}
    signal.sigwait([signal.SIGUSR2])
    calls |= {name: pool.submit(outcome, call, f'{name}/f') for name, call in (LOOKUPS | BY_NAME).items()}
    calls |= {name: pool.submit(outcome, call, descriptors[name]) for name, call in BY_DESCRIPTOR.items()}
print(json.dumps({name: call.result() for name, call in calls.items()}))
