"""Usage: hold-truncation.py PID

Holds the first thread of a process that enters truncate(2) or ftruncate(2), until this script is killed. All other
threads continue. Prints `armed`, and then `held`. See ptrace(2).
"""
import ctypes
import os
import platform
import signal
import struct
import sys

CONT, SYSCALL, SEIZE, INTERRUPT, LISTEN, GET_SYSCALL_INFO = 7, 24, 0x4206, 0x4207, 0x4208, 0x420E
O_TRACESYSGOOD, O_TRACECLONE = 1, 8
EVENT_STOP = 128
INFO_ENTRY = 1
WALL = 0x40000000
TRUNCATIONS = {'x86_64': (76, 77), 'aarch64': (45, 46)}[platform.machine()]

libc = ctypes.CDLL(None, use_errno=True)


def ptrace(request, tid, address=0, data=0):
    return libc.ptrace(*map(ctypes.c_long, (request, tid, address, data)))


def is_entering_truncation(tid):
    info = ctypes.create_string_buffer(32)
    ptrace(GET_SYSCALL_INFO, tid, len(info), ctypes.addressof(info))
    operation, number = struct.unpack('B23xQ', info)
    return operation == INFO_ENTRY and number in TRUNCATIONS


def main(pid):
    for tid in map(int, os.listdir(f'/proc/{pid}/task')):
        ptrace(SEIZE, tid, 0, O_TRACESYSGOOD | O_TRACECLONE)
        ptrace(INTERRUPT, tid)
    print('armed', flush=True)
    resume = SYSCALL
    while True:
        try:
            tid, status = os.waitpid(-1, WALL)
        except ChildProcessError:
            return
        if not os.WIFSTOPPED(status):
            continue
        stop, event = os.WSTOPSIG(status), status >> 16
        is_call = stop == signal.SIGTRAP | 0x80
        if is_call and resume == SYSCALL and is_entering_truncation(tid):
            resume = CONT
            print('held', flush=True)
        elif event == EVENT_STOP and stop != signal.SIGTRAP:
            ptrace(LISTEN, tid)
        else:
            ptrace(resume, tid, 0, 0 if is_call or event else stop)


main(int(sys.argv[1]))
