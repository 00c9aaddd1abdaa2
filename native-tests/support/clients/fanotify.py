"""Watches the whole mount of a path with fanotify(7) and prints a line for each write event.

With a second argument, `opens`, it prints the PID and the path of each open instead.
"""
import ctypes, os, struct, sys

FAN_MODIFY, FAN_CLOSE_WRITE = 0x2, 0x8
FAN_OPEN, FAN_ONDIR = 0x20, 0x40000000
FAN_MARK_ADD, FAN_MARK_MOUNT = 0x1, 0x10
AT_FDCWD = -100
EVENT = struct.Struct('=IBBHQii')

opens = sys.argv[2:] == ['opens']
events = FAN_OPEN | FAN_ONDIR if opens else FAN_MODIFY | FAN_CLOSE_WRITE
libc = ctypes.CDLL(None, use_errno=True)
fd = libc.fanotify_init(0, os.O_RDONLY)
mark = libc.fanotify_mark(fd, FAN_MARK_ADD | FAN_MARK_MOUNT, ctypes.c_uint64(events), AT_FDCWD, sys.argv[1].encode())
if fd < 0 or mark < 0:
    sys.exit(f'fanotify: {os.strerror(ctypes.get_errno())}')
print('watching', flush=True)
while True:
    data = os.read(fd, 4096)
    for at in range(0, len(data), EVENT.size):
        _, _, _, _, mask, file, pid = EVENT.unpack_from(data, at)
        print(pid if opens else 'CLOSE_WRITE' if mask & FAN_CLOSE_WRITE else 'MODIFY', os.readlink(f'/proc/self/fd/{file}'), flush=True)
        os.close(file)
