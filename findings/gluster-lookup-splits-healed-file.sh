#!/bin/bash
# A file exists only on brick 3. A lookup creates its name on the other bricks, where its content and attributes await the
# self-heal daemon. A client that reaches only those two bricks then runs stat(2) on the file. If the client has the
# translator features/utime, as it does by default, the lookup writes the missing times to the two bricks. That write
# blames brick 3, which already blames them, so a read-only call has caused a metadata split brain.
#
# Version:  GlusterFS 10.3 (Debian 12).
# Expected: a lookup changes no pending counters.
# Seen:     "without utime: brick 3 blames brick 1; with utime: bricks 1 and 3 blame each other".
#
# Requires root (namespaces, FUSE). Exits with 0 if the behaviour still reproduces.
set -euo pipefail

if [ "${1-}" != inside ]; then
	work=$(mktemp -d)
	trap 'rm -rf "$work"' EXIT
	trap 'exit 1' HUP INT TERM
	mkdir "$work"/{packages,root}
	cd "$work/packages"
	timeout 120 apt-get -qq -o APT::Sandbox::User=root download attr libaio1 libtirpc3 \
		{glusterfs-client,glusterfs-common,libgfrpc0,libgfxdr0,libglusterfs0}=10.3-5
	for package in *.deb; do dpkg -x "$package" "$work/root"; done
	cd "$OLDPWD"
	# All processes and mounts are destroyed with these namespaces; the only network interface is loopback.
	timeout -s KILL 120 unshare --mount --net --pid --fork --kill-child --mount-proc bash "$0" inside "$work" || exit
	exit
fi

cd "$2"
# GlusterFS loads its translators from under /usr.
mount -t overlay -o "lowerdir=$PWD/root/usr:/usr" overlay /usr
LD_LIBRARY_PATH=$(echo "$PWD"/root/lib/*-linux-gnu)
export LD_LIBRARY_PATH
mount -t tmpfs tmpfs /run
ip link set lo up
mkdir -p brick{1,2,3}/.glusterfs/indices /run/gluster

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
is_connected() { [ "$(sed -n 's/^child_up.* = //p' "$1/.meta/graphs/active/replicate/private" | tr -d '\n')" = "$2" ]; }

# Mounts the volume on directory NAME. REACHED is as 110 for the first two bricks; the others get a closed port.
mount_client() { # mount_client NAME REACHED [utime]
	{
		sed "$(for n in 1 2 3; do [ "${2:n-1:1}" = 1 ] || echo "s/2410$n/24109/"; done)" clients.vol
		printf '%s\n' 'volume replicate' 'type cluster/replicate' 'option afr-pending-xattr client1,client2,client3' \
			'option quorum-type none' 'option '{data,metadata}'-self-heal off' 'subvolumes client1 client2 client3' end-volume
		[ -z "${3-}" ] || printf '%s\n' 'volume utime' 'type features/utime' 'subvolumes replicate' end-volume
	} >"$1.vol"
	mkdir "$1"
	glusterfs -f "$1.vol" -l "$PWD/$1.log" "$1"
	await is_connected "$1" "$2"
}
# The value holds three 32-bit counters: data, metadata and entries.
blames() { # blames ACCUSER ACCUSED FILE
	local value
	value=$(getfattr -e hex -n "trusted.afr.client$2" "brick$1/$3" 2>/dev/null | sed -n 's/.*=0x//p') || true
	[ -n "$value" ] && [ "${value:8:8}" != 00000000 ]
}
observe() { # observe MOUNT FILE
	touch "third/$2"
	stat "all/$2" >/dev/null
	await test -e "brick1/$2"
	stat "$1/$2" >/dev/null
	blames 3 1 "$2" || echo -n 'no blame: '
	if blames 1 3 "$2"; then echo 'bricks 1 and 3 blame each other'; else echo 'brick 3 blames brick 1'; fi
}

for n in 1 2 3; do start_brick $n; done
mount_client all 111
mount_client third 001 utime
mount_client plain 110
mount_client timed 110 utime
seen="without utime: $(observe plain first); with utime: $(observe timed second)"
glusterfsd --version | head -n 1
echo "$seen"
if [ "$seen" != 'without utime: brick 3 blames brick 1; with utime: bricks 1 and 3 blame each other' ]; then
	echo 'CHANGED: the pending counters are not as described.'
	exit 1
fi
echo 'As described: a lookup has caused a split brain.'
