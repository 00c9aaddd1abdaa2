#!/bin/bash
# On a replicated GlusterFS volume with all servers up, mkdir(2) of a new name can fail while another client merely polls
# that name with stat(2). No other process creates anything. A script that uses mkdir as a lock then wrongly concludes that
# the lock is held. The error does not occur with features/sdfs on the bricks, which GlusterFS ships but disables by default.
#
# Version:  GlusterFS 10.3 (Debian 12).
# Expected: each mkdir succeeds.
# Seen:     EEXIST or ENOTCONN within a few hundred directories; no error with features/sdfs.
#
# Requires root (namespaces, FUSE) and python3. Exits with 0 if the behaviour still reproduces.
set -euo pipefail

if [ "${1-}" != inside ]; then
	work=$(mktemp -d)
	trap 'rm -rf "$work"' EXIT
	trap 'exit 1' HUP INT TERM
	mkdir "$work"/{packages,root}
	cd "$work/packages"
	timeout 120 apt-get -qq -o APT::Sandbox::User=root download libaio1 libtirpc3 \
		{glusterfs-client,glusterfs-common,libgfrpc0,libgfxdr0,libglusterfs0}=10.3-5
	for package in *.deb; do dpkg -x "$package" "$work/root"; done
	cd "$OLDPWD"
	# All processes and mounts are destroyed with these namespaces; the only network interface is loopback.
	timeout -s KILL 300 unshare --mount --net --pid --fork --kill-child --mount-proc bash "$0" inside "$work" || exit
	exit
fi

cd "$2"
# GlusterFS loads its translators from under /usr.
mount -t overlay -o "lowerdir=$PWD/root/usr:/usr" overlay /usr
LD_LIBRARY_PATH=$(echo "$PWD"/root/lib/*-linux-gnu)
export LD_LIBRARY_PATH
mount -t tmpfs tmpfs /run
ip link set lo up
mkdir /run/gluster

cat >try.py <<'END'
"""Makes directories through one mount while each is looked for through the other. Prints the first error, or "none"."""
import errno, multiprocessing, os, sys, time

one, other, count = sys.argv[1], sys.argv[2], int(sys.argv[3])
wanted = multiprocessing.Value('i', 0, lock=False)

def look():
    while True:
        os.path.exists(f'{other}/{wanted.value}')
        time.sleep(0.001)

for _ in range(2):
    multiprocessing.get_context('fork').Process(target=look, daemon=True).start()
for wanted.value in range(count):
    try:
        os.mkdir(f'{one}/{wanted.value}')
    except OSError as error:
        print(errno.errorcode[error.errno], 'at directory', wanted.value)
        break
else:
    print('none')
END

volume() { # volume NAME TYPE SUBVOLUMES OPTION…
	printf 'volume %s\n    type %s\n' "$1" "$2"
	[ $# -le 3 ] || printf '    option %s\n' "${@:4}"
	[ -z "$3" ] || echo "    subvolumes $3"
	echo end-volume
}

# Runs the test on a three-brick volume with two mounts, in a separate directory.
try() { # try NAME PORTS PASS-THROUGH
	local n mount
	mkdir -p "$1"/brick{1,2,3}/.glusterfs/indices "$1"/{one,other}
	cd "$1"
	for n in 1 2 3; do
		{
			volume posix storage/posix '' "directory $PWD/brick$n" 'health-check-interval 0'
			volume locks features/locks posix
			volume threads performance/io-threads locks
			volume sdfs features/sdfs threads "pass-through $3"
			volume brick features/index sdfs "index-base $PWD/brick$n/.glusterfs/indices"
			volume server protocol/server brick 'transport-type tcp' "transport.socket.listen-port $2$n" 'auth.addr.brick.allow 127.0.0.1'
		} >brick$n.vol
		glusterfsd -f brick$n.vol -p "$PWD/brick$n.pid" -l "$PWD/brick$n.log" >&2
		volume client$n protocol/client '' 'transport-type tcp' 'remote-host 127.0.0.1' "remote-port $2$n" 'remote-subvolume brick' >>client.vol
	done
	volume replicate cluster/replicate 'client1 client2 client3' 'afr-pending-xattr client1,client2,client3' 'quorum-type auto' >>client.vol
	volume distribute cluster/distribute replicate >>client.vol
	for mount in one other; do
		glusterfs -f client.vol -l "$PWD/$mount.log" $mount >&2
		for _ in $(seq 600); do
			[ "$(grep -c '^child_up.* = 1' $mount/.meta/graphs/active/replicate/private)" = 3 ] && continue 2
			sleep 0.1
		done
		echo "not all servers were reached"
		return
	done
	python3 ../try.py one other 3000
}

plain=$(try plain 2410 on)
guarded=$(try guarded 2411 off)

glusterfsd --version | head -n 1
echo "the first error: $plain"
echo "with features/sdfs: $guarded"
if [[ $plain != EEXIST* && $plain != ENOTCONN* ]]; then
	echo "CHANGED: no mkdir has failed in that way."
	exit 1
elif [ "$guarded" != none ]; then
	echo "CHANGED: features/sdfs does not help."
	exit 1
fi
echo "As described: mkdir of a new name fails because another client waits for it."
