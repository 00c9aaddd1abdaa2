"""What a private mount asks its servers while files are changed through an overlay.

usage: questions.py PRIVATE-MOUNT DIRECTORY
Prints one line of JSON: for each kind of change the questions by name, all times that it was done together.
"""

import errno
import json
import os
import re
import sys

TIMES = 10
# The translator that keeps the copies counts these when it is asked for one, and again when it makes it.
COUNTED_TWICE = {"CREATE", "WRITE", "MKDIR", "RMDIR", "RENAME", "SETXATTR"}

mount, directory = sys.argv[1:]


def counted():
    """What was asked since the last look."""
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
    """What `ls -l` asks of each file beside its attributes; through a descriptor, so that no name is looked up."""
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
    # The first time something is asked that is known then.
    change(f"first-{change.__name__}")
    counted()
    for time in range(TIMES):
        change(f"{change.__name__}-{time}")
    answer[change.__name__] = counted()
print(json.dumps({"times": TIMES, "questions": answer}))
