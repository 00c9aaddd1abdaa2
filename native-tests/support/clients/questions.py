"""Counts the operations that a private mount sends to its bricks while files are changed through an overlay.

usage: questions.py PRIVATE-MOUNT DIRECTORY
Prints one JSON line: for each kind of change, the count of each operation, summed over all repetitions.
"""

import errno
import json
import os
import re
import sys

TIMES = 10
# AFR counts these twice: when it receives the operation and when it performs it.
COUNTED_TWICE = {"CREATE", "WRITE", "MKDIR", "RMDIR", "RENAME", "SETXATTR"}

mount, directory = sys.argv[1:]


def counted():
    """Returns the operation counts since the previous call."""
    with open(f"{mount}/.meta/graphs/active/afr/profile") as file:
        text = file.read()
    found = re.findall(r"\.latency\.(\w+) = .* CNT:(\d+)", text)
    return {
        name: int(count) // (2 if name in COUNTED_TWICE else 1)
        for name, count in found
        if name != "NULL"
    }


def create(name):
    descriptor = os.open(name, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o644)
    os.write(descriptor, b"value = 1\n")
    os.close(descriptor)


def replace(name):
    create("temporary")
    os.rename("temporary", "replaced")


def directories(name):
    os.mkdir(name)
    os.rmdir(name)


def read(_name):
    descriptor = os.open("replaced", os.O_RDONLY)
    os.read(descriptor, 100)
    os.close(descriptor)


def label(_name):
    """Reads the xattr that `ls -l` reads for each file. Uses a descriptor to avoid a lookup."""
    try:
        os.getxattr(labelled, "security.selinux")
    except OSError as error:
        if error.errno != errno.ENODATA:
            raise


os.chdir(directory)
create("labelled")
labelled = os.open("labelled", os.O_RDONLY)
with open(f"{mount}/.meta/measure_latency", "w") as file:
    file.write("1")
answer = {}
for change in (create, replace, directories, read, label):
    # A warm-up run fills the caches.
    change(f"first-{change.__name__}")
    counted()
    for time in range(TIMES):
        change(f"{change.__name__}-{time}")
    answer[change.__name__] = counted()
print(json.dumps({"times": TIMES, "questions": answer}))
