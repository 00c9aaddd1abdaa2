"""A client that holds files, a listing, a mapping and a watch open and keeps working while hekafsd is replaced.

usage: user.py DIRECTORY [rests]
Prints "uses", then works until SIGTERM. Prints a line for each failed operation or wrong result, and finally "rounds N longest S",
where S is the longest operation in seconds. If EIO_IS_ALLOWED is set in the environment, operations may fail with EIO.
With "rests" it runs at a 25 % duty cycle, to leave CPU time for the replacement. SIGUSR1 lifts the throttle for a second.
"""
import ctypes, errno, mmap, os, signal, struct, sys, time

directory = sys.argv[1]
may_fail = 'EIO_IS_ALLOWED' in os.environ
rests = sys.argv[2:] == ['rests']
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
ended = []
signal.signal(signal.SIGTERM, lambda *_: ended.append(1))

libc = ctypes.CDLL(None, use_errno=True)
# Three pages of a listing.
NAMES = [str(n).rjust(250, '0') for n in range(30)]


def next_page(fd):
    """Reads 4 KiB of entries. os.scandir reads 32 KiB, so a partial listing would need hundreds of files."""
    page = ctypes.create_string_buffer(4096)
    size = libc.getdents64(fd, page, len(page))
    if size < 0:
        raise OSError(ctypes.get_errno(), 'getdents64')
    found, at = [], 0
    while at < size:
        # struct linux_dirent64: the length of the record is at 16, the name at 19.
        found.append(ctypes.string_at(ctypes.addressof(page) + at + 19).decode())
        at += struct.unpack_from('H', page, at + 16)[0]
    return found


os.makedirs(f'{directory}/work/below')
os.chdir(f'{directory}/work')
log = os.open('log', os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o644)
with open('removed', 'w') as file:
    file.write('still here\n')
removed = os.open('removed', os.O_RDWR)
os.unlink('removed')
for name in NAMES:
    open(f'below/{name}', 'w').close()
listed = os.open('below', os.O_RDONLY | os.O_DIRECTORY)
names = next_page(listed)
with open('map', 'wb') as file:
    file.write(b'\0' * 4096)
mapped = os.open('map', os.O_RDWR)
memory = mmap.mmap(mapped, 4096)
IN_CREATE = 0x100
watch = libc.inotify_init1(os.O_NONBLOCK)
libc.inotify_add_watch(watch, b'below', IN_CREATE)
acknowledged = []


def expect(found, wanted):
    if found != wanted:
        raise ValueError(f'{found!r} in place of {wanted!r}')


def replace(n):
    with open('new', 'w') as file:
        file.write(str(n))
    os.rename('new', 'current')
    with open('current') as file:
        expect(file.read(), str(n))


def append(n):
    os.write(log, f'{n}\n'.encode())
    acknowledged.append(n)


def change_memory(n):
    # On a mapping, EIO becomes SIGBUS.
    if may_fail:
        return
    memory[0:4] = n.to_bytes(4, 'little')
    memory.flush()
    expect(os.pread(mapped, 4, 0), n.to_bytes(4, 'little'))


OPERATIONS = [
    append,
    lambda n: expect(os.pread(removed, 100, 0), b'still here\n'),
    lambda n: os.stat(f'below/{NAMES[-1]}'),
    replace,
    change_memory,
    lambda n: os.fsync(log),
]

print('uses', flush=True)
longest = 0
rounds = 0
unthrottled_until = 0
while not ended:
    round_began = time.monotonic()
    for i, operation in enumerate(OPERATIONS):
        began = time.monotonic()
        try:
            operation(rounds)
        except (OSError, ValueError) as error:
            if not may_fail or getattr(error, 'errno', None) != errno.EIO:
                print(f'operation {i}: {error}', flush=True)
            time.sleep(0.2)
        longest = max(longest, time.monotonic() - began)
    rounds += 1
    now = time.monotonic()
    # The pause is shorter than a replacement, which costs ten rounds of work, so every replacement has an
    # operation waiting for it.
    rest = min(1, 3 * (now - round_began)) if rests and now > unthrottled_until else 0
    if signal.sigtimedwait([signal.SIGUSR1], max(0.01, rest)):
        unthrottled_until = time.monotonic() + 1
while page := next_page(listed):
    names += page
if sorted(names) != ['.', '..', *NAMES]:
    print(f'listed {len(names) - 2} names of {len(NAMES)}')
with open('log') as file:
    lines = [int(line) for line in file]
if lines != sorted(set(lines)) or not set(acknowledged) <= set(lines) <= set(range(rounds)):
    print(f'{len(lines)} lines of {rounds}')
open('below/last', 'w').close()
if b'last' not in os.read(watch, 65536):
    print('the watch is lost')
print(f'rounds {rounds} longest {longest:.2f}', flush=True)
