#!/bin/bash
# rename(2) of a directory onto one that is not empty fails with ENOTEMPTY, as it should. However, each brick has by then
# removed the gfid handle of the source, and does not restore it. Listing the directory through the mount does not either.
#
# Version:  GlusterFS 10.3 (Debian 12).
# Expected: a call that fails changes nothing.
# Seen:     "handles before: 3", "Directory not empty", "handles after: 0".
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
mkdir -p brick{1,2,3}/.glusterfs/indices mount /run/gluster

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
replicated >client.vol
replicated 'iam-self-heal-daemon yes' {data,metadata,entry}'-self-heal on' 'self-heal-daemon on' 'heal-timeout 5' >healer.vol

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
stop_brick() {
	kill "$(cat "brick$1.pid")"
	await is_gone "$(cat "brick$1.pid")"
}
is_gone() { ! kill -0 "$1"; }
# Checks which servers a mount is connected to; 011 means the last two.
is_connected() { [ "$(sed -n 's/^child_up.* = //p' "$1/.meta/graphs/active/replicate/private" | tr -d '\n')" = "$2" ]; }

for n in 1 2 3; do start_brick $n; done
glusterfs -f client.vol -l "$PWD/mount.log" mount
await is_connected mount 111
mkdir -p mount/source mount/target/entry
count_handles() { find brick{1,2,3}/.glusterfs -type l -lname '*/source' | wc -l; }

glusterfsd --version | head -n 1
before=$(count_handles)
echo "handles before: $before"
if LC_ALL=C mv -T mount/source mount/target; then exit 1; fi
ls mount/source || true
after=$(count_handles)
echo "handles after: $after"
if [ "$before $after" != '3 0' ]; then
	echo 'CHANGED: the handles survive a failed rename.'
	exit 1
fi
echo 'As described: a failed rename leaves the directory without a handle.'
