#!/bin/bash
# A brick misses 40 empty directories. If they are siblings, the self-heal daemon creates them in one sweep. If each is
# inside the previous one, it needs many sweeps: it takes its index in the order of the random gfids, cannot heal a
# directory before the parent, and sleeps for a second after each sweep, even if no client is running.
#
# Version:  GlusterFS 10.3 (Debian 12).
# Expected: the time of a heal depends on the number of entries.
# Seen:     "siblings: 1 sweeps, 0 s", then "nested: 13 sweeps, 14 s". The number of sweeps varies with the gfids.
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
is_healed() { [ "$(find "brick3/$1" -mindepth 1 | wc -l)" = 40 ]; }
# Creates directories while brick 3 is down, and sets `sweeps` to the number of sweeps of brick 1 that their heal takes.
measure() { # measure TOP PATH…
	local top=$1 start
	shift
	glusterfs -f client.vol -l "$PWD/mount.log" mount
	await is_connected mount 111
	mkdir "mount/$top"
	stop_brick 3
	await is_connected mount 110
	(cd "mount/$top" && mkdir -p "$@")
	umount mount
	start_brick 3
	start=$SECONDS
	glusterfs -f healer.vol -l "$PWD/$top.log" -p "$PWD/healer.pid" -L DEBUG --process-name glustershd --client-pid=-6
	await is_healed "$top"
	sweeps=$(grep -c 'starting index sweep on subvol client1' "$top.log")
	echo "$top: $sweeps sweeps, $((SECONDS - start)) s"
	kill "$(cat healer.pid)"
	await is_gone "$(cat healer.pid)"
}

glusterfsd --version | head -n 1
measure siblings d{1..40}
flat=$sweeps
measure nested "$(printf 'd/%.0s' {1..40})"
if [ "$sweeps" -lt $((flat + 5)) ]; then
	echo 'CHANGED: the depth of a tree adds few sweeps.'
	exit 1
fi
echo 'As described: the time of a heal depends on the depth of the tree.'
