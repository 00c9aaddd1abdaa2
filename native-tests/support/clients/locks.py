"""Holds file locks, or competes for them.

locks.py hold DIRECTORY
    Takes one lock of each kind, prints "held" and writes to each file repeatedly. Prints "KIND EBADFD S" once for each lost lock,
    where S is the start of the last successful write, in seconds of the monotonic clock.
locks.py rival DIRECTORY
    Repeatedly tries to take the conflicting locks without blocking. Prints "KIND had S" on each success, where S is the time on
    the same clock.
locks.py wait DIRECTORY KIND
    Prints "waiting", blocks until it gets the conflicting lock, and prints "KIND had".
"""
import errno, fcntl, os, sys, time

EX, SH, NB = fcntl.LOCK_EX, fcntl.LOCK_SH, fcntl.LOCK_NB
# For each kind: the holder's lock and a conflicting one. Conflicting ranges overlap by one byte.
KINDS = {
    'flock': (lambda fd, nb: fcntl.flock(fd, EX | nb), lambda fd, nb: fcntl.flock(fd, SH | nb)),
    'flock-shared': (lambda fd, nb: fcntl.flock(fd, SH | nb), lambda fd, nb: fcntl.flock(fd, EX | nb)),
    'fcntl': (lambda fd, nb: fcntl.lockf(fd, EX | nb), lambda fd, nb: fcntl.lockf(fd, SH | nb, 1, 7)),
    'fcntl-range': (lambda fd, nb: fcntl.lockf(fd, EX | nb, 10, 20), lambda fd, nb: fcntl.lockf(fd, EX | nb, 10, 29)),
    'fcntl-shared': (lambda fd, nb: fcntl.lockf(fd, SH | nb, 10, 20), lambda fd, nb: fcntl.lockf(fd, EX | nb, 1, 20)),
}
UNLOCK = {kind: fcntl.flock if kind.startswith('flock') else fcntl.lockf for kind in KINDS}


def say(*words):
    print(*words, flush=True)


def rounds(least):
    """Sleeps `least` seconds between rounds, or longer on a busy machine, to leave CPU time for the servers."""
    while True:
        began = time.monotonic()
        yield
        time.sleep(max(least, min(0.5, 5 * (time.monotonic() - began))))


def open_all(directory):
    return {kind: os.open(f'{directory}/{kind}', os.O_RDWR | os.O_CREAT, 0o666) for kind in KINDS}


def hold(directory):
    files = open_all(directory)
    for kind, fd in files.items():
        KINDS[kind][0](fd, NB)
    say('held')
    written = {}
    for _ in rounds(0.1):
        for kind, fd in list(files.items()):
            began = time.monotonic()
            try:
                os.pwrite(fd, b'held', 0)
                written[kind] = began
            except OSError as error:
                # Other errors mean that writes are unavailable for now, not that the lock is lost.
                if error.errno == errno.EBADFD:
                    say(kind, errno.errorcode[error.errno], written.get(kind, 0))
                    del files[kind]
        if not files:
            return


def rival(directory):
    files = open_all(directory)
    say('tries')
    for _ in rounds(0.05):
        for kind, fd in files.items():
            try:
                KINDS[kind][1](fd, NB)
            except OSError:
                continue
            say(kind, 'had', time.monotonic())
            UNLOCK[kind](fd, fcntl.LOCK_UN)


def wait(directory, kind):
    fd = open_all(directory)[kind]
    say('waiting')
    while True:
        try:
            KINDS[kind][1](fd, 0)
            break
        except OSError as error:
            # ENOLCK: no lock is granted without quorum.
            if error.errno != errno.ENOLCK and (error.errno != errno.EIO or 'EIO_IS_ALLOWED' not in os.environ):
                raise
            time.sleep(0.1)
    say(kind, 'had')


{'hold': hold, 'rival': rival, 'wait': wait}[sys.argv[1]](*sys.argv[2:])
