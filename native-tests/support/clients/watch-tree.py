"""Usage: watch-tree.py COPY NAME. Prints each different state of a directory of a follower as a JSON object of paths and
contents. It skips the readings during which the status file changes or says that an update is under way."""
import json
import os
import sys
import time

top = os.path.join(*sys.argv[1:])


def identify():
    with open(os.path.join(sys.argv[1], ".hekafs/status.json")) as file:
        return json.load(file)


def read_tree():
    files = {}
    for directory, _, names in os.walk(top):
        for name in names:
            path = os.path.join(directory, name)
            try:
                with open(path) as file:
                    files[os.path.relpath(path, top)] = file.read()
            except FileNotFoundError:
                files[os.path.relpath(path, top)] = None
    return files


last = None
while True:
    before = identify()
    files = read_tree()
    if identify() == before and not before["isUpdating"] and files != last:
        print(json.dumps(files), flush=True)
        last = files
    time.sleep(0.01)
