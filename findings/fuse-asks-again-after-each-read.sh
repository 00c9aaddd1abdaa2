#!/bin/bash
# Linux requests a FUSE file's attributes again after each read(2), regardless of the attribute timeout, because a read
# invalidates the cached atime. `noatime` does not prevent this, and stat(2) always requests atime, even if the caller
# does not need it. On a network filesystem, each `cat file; stat file` therefore costs an extra round trip to the servers.
# statx(2) with a mask that omits STATX_ATIME is served from the cache and still returns the other attributes.
#
# Version:  bindfs 1.14.7 with libfuse 2.9.9 (Debian 12), on the host's kernel (seen on Linux 6.18).
# Expected: with attr_timeout=600 and noatime, the second stat of a file is served from the cache, even after a read.
# Seen:     one GETATTR for stat after a read, none without a read, none for statx without STATX_ATIME.
#
# Requires root (namespaces, FUSE). Exits with 0 if the behaviour still reproduces.
set -euo pipefail

if [ "${1-}" != inside ]; then
	work=$(mktemp -d)
	trap 'rm -rf "$work"' EXIT
	trap 'exit 1' HUP INT TERM
	mkdir "$work"/{packages,root}
	cd "$work/packages"
	timeout 120 apt-get -qq -o APT::Sandbox::User=root download bindfs=1.14.7-1 libfuse2=2.9.9-6+b1
	for package in *.deb; do dpkg -x "$package" "$work/root"; done
	cd "$OLDPWD"
	# All processes and mounts are destroyed with these namespaces.
	timeout -s KILL 60 unshare --mount --net --pid --fork --kill-child --mount-proc bash "$0" inside "$work" || exit
	exit
fi

cd "$2"
LD_LIBRARY_PATH=$(printf '%s:' "$PWD"/root/{,usr/}lib/*-linux-gnu)
export LD_LIBRARY_PATH
mkdir files mount
echo content >files/f
root/usr/bin/bindfs -f -d -o attr_timeout=600,entry_timeout=600,noatime files mount >log 2>&1 &
for _ in {1..100}; do
	mountpoint -q mount && break
	sleep 0.1
done
grep " $PWD/mount .*noatime" /proc/self/mounts || { cat log && exit 1; }

cat >look.py <<'END'
import ctypes, os, sys
STATX_ATIME, STATX_BASIC_STATS = 0x20, 0x7FF
statx = ctypes.CDLL(None, use_errno=True).statx
def look(mask):
    buffer = ctypes.create_string_buffer(256)
    if statx(-100, b"mount/f", 0, mask, buffer) != 0:
        sys.exit(os.strerror(ctypes.get_errno()))
    return int.from_bytes(buffer[40:48], "little")  # stx_size
def asked():
    return open("log").read().count("opcode: GETATTR")
def cost(reads, mask):
    look(STATX_BASIC_STATS)
    if reads:
        with open("mount/f") as file:
            file.read()
    before = asked()
    assert look(mask) == 8
    return asked() - before
found = {
    "stat": cost(False, STATX_BASIC_STATS),
    "stat after a read": cost(True, STATX_BASIC_STATS),
    "statx without STATX_ATIME after a read": cost(True, STATX_BASIC_STATS & ~STATX_ATIME),
}
for what, count in found.items():
    print(f"{what}: {count} GETATTR")
sys.exit(list(found.values()) != [0, 1, 0])
END
python3 look.py
