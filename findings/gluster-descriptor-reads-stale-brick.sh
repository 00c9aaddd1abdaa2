#!/bin/bash
# A writer reaches two of three bricks, and a reader all three. AFR caches for each inode which bricks it may read, and the
# writer's blame causes no event on the reader. A descriptor that was already open therefore keeps reading the brick that
# missed the acknowledged write, even with direct I/O, until something looks the name up.
#
# Version:  GlusterFS 10.3 (Debian 12).
# Expected: "new" each time.
# Seen:     "before a lookup: old, after it: new".
#
# Requires root (namespaces, FUSE). Exits with 0 if the behaviour still reproduces.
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
mkdir -p brick{1,2,3}/.glusterfs/indices reader writer /run/gluster

for n in 1 2 3; do
	cat >brick$n.vol <<END
volume posix
    type storage/posix
    option directory $PWD/brick$n
    option health-check-interval 0
end-volume
volume locks
    type features/locks
    subvolumes posix
end-volume
volume brick
    type features/index
    option index-base $PWD/brick$n/.glusterfs/indices
    option xattrop-dirty-watchlist trusted.afr.dirty
    option xattrop-pending-watchlist trusted.afr.client
    subvolumes locks
end-volume
volume server
    type protocol/server
    option transport-type tcp
    option transport.socket.listen-port 2410$n
    option auth.addr.brick.allow 127.0.0.1
    subvolumes brick
end-volume
END
	cat <<END
volume client$n
    type protocol/client
    option transport-type tcp
    option remote-host 127.0.0.1
    option remote-port 2410$n
    option remote-subvolume brick
end-volume
END
done >clients.vol
replicated() { # replicated OPTION…
	cat clients.vol
	echo 'volume replicate'
	echo '    type cluster/replicate'
	printf '    option %s\n' 'afr-pending-xattr client1,client2,client3' 'quorum-type auto' "$@"
	echo '    subvolumes client1 client2 client3'
	echo 'end-volume'
}
replicated 'read-subvolume client1' 'choose-local off' 'eager-lock off' {data,metadata}'-self-heal off' >reader.vol
# Nothing listens on this port.
sed 's/remote-port 24101/remote-port 24109/' reader.vol >writer.vol

# Retries a command until it succeeds, for at most 60 s.
await() {
	local end=$((SECONDS + 60))
	until "$@" 2>/dev/null; do
		if [ $SECONDS -ge $end ]; then
			echo "Not as described: not within a minute: $*"
			exit 1
		fi
		sleep 0.02
	done
}
start_brick() { glusterfsd -f "brick$1.vol" -p "$PWD/brick$1.pid" -l "$PWD/brick$1.log"; }
# Checks which servers a mount is connected to; 011 means the last two.
is_connected() { [ "$(sed -n 's/^child_up.* = //p' "$1/.meta/graphs/active/replicate/private" | tr -d '\n')" = "$2" ]; }

for n in 1 2 3; do start_brick $n; done
for name in reader writer; do
	glusterfs -f $name.vol -l "$PWD/$name.log" --entry-timeout=0 --attribute-timeout=0 --direct-io-mode=yes $name
done
await is_connected reader 111
await is_connected writer 011
echo old >reader/file
exec 3<reader/file 4<reader/file 5<reader/file
# The first read after a lookup asks all bricks again.
read -r _ <&3
echo new 1<>writer/file

read -r before <&4
stat reader/file >/dev/null
read -r after <&5
seen="before a lookup: $before, after it: $after"
glusterfsd --version | head -n 1
echo "$seen"
if [ "$seen" != 'before a lookup: old, after it: new' ]; then
	echo 'CHANGED: the contents are not as described.'
	exit 1
fi
echo 'As described: a descriptor read from the brick that had missed the write.'
