#!/bin/bash
# Processes that concurrently look up an uncached name on a FUSE filesystem share one LOOKUP. Once the entry timeout has
# expired, each process sends its own, so a dentry that has just expired costs more than a name that was never cached.
# The filesystem receives the later requests after it has replied to the first. It cannot distinguish them from the
# lookups that precede mkdir(2) or O_EXCL, which bypass the cache deliberately.
#
# Version:  bindfs 1.14.7 with libfuse 2.9.9 (Debian 12), on the host's kernel (seen on Linux 6.18).
# Expected: one LOOKUP for eight processes in both cases.
# Seen:     1 LOOKUP for an uncached name, 8 for the same name after its entry timeout.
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
root/usr/bin/bindfs -f -d -o attr_timeout=600,entry_timeout=1 files mount >log 2>&1 &
server=$!
for _ in {1..100}; do
	mountpoint -q mount && break
	sleep 0.1
done
mountpoint -q mount || { cat log && exit 1; }
# Cache the attributes of the root directory.
stat mount >/dev/null

# Prints how many LOOKUPs eight processes send. The filesystem is paused until all of them block in the kernel.
lookups() {
	local before readers=()
	before=$(grep -c 'opcode: LOOKUP' log || true)
	kill -STOP "$server"
	for _ in {1..8}; do
		[ -e mount/f ] &
		readers+=($!)
	done
	for reader in "${readers[@]}"; do
		until grep -qE 'request_wait_answer|d_alloc_parallel' "/proc/$reader/stack"; do sleep 0.05; done
	done
	kill -CONT "$server"
	wait "${readers[@]}"
	echo $(($(grep -c 'opcode: LOOKUP' log) - before))
}

new=$(lookups)
sleep 1.5
expired=$(lookups)
echo "a new name: $new LOOKUP"
echo "the same name, expired: $expired LOOKUP"
[ "$new $expired" = '1 8' ]
