#!/bin/bash
# A client is stopped in a write that has reached only the first brick. With `revocation-secs`, the bricks revoke its
# lock, and a second client writes the same bytes of the file. When the first client continues, the other two bricks
# accept its write without the lock. It overwrites the later write there, so the replicas differ. Both writes succeed.
#
# Version:  GlusterFS 10.3 (Debian 12).
# Expected: the write under the revoked lock fails, or the replicas are equal, or a heal is pending.
# Seen:     "after the second write: two two two; after the first: two one one; pending: 0".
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
mkdir -p brick{1,2,3}/.glusterfs/indices mount slow /run/gluster

for n in 1 2 3; do
	cat >brick$n.vol <<END
volume posix
    type storage/posix
    option directory $PWD/brick$n
    option health-check-interval 0
end-volume
volume locks
    type features/locks
    option revocation-secs 1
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
# This client pauses for 3 s between its writes to the first and the second brick, so that it can be stopped there.
{
	cat clients.vol
	cat <<END
volume delayed
    type debug/delay-gen
    option enable write
    option delay-percentage 100
    option delay-duration 3000000
    subvolumes client2
end-volume
END
	sed -n '/^volume replicate/,${/subvolumes/s/client2/delayed/;p}' client.vol
} >slow.vol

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

overwrite() { echo "$2" | dd of="$1/file" conv=notrunc status=none; }
contents() { cat brick{1,2,3}/file | xargs; }
has_contents() { [ "$(contents)" = "$1" ]; }
count_entries() { find brick?/.glusterfs/indices/{xattrop,dirty} -type f -name '????????-*' | wc -l; }

for n in 1 2 3; do start_brick $n; done
glusterfs -f client.vol -l "$PWD/mount.log" mount
await is_connected mount 111
glusterfs -f slow.vol -p "$PWD/slow.pid" -l "$PWD/slow.log" slow
await is_connected slow 111
echo old >mount/file

overwrite slow one &
writer=$!
await has_contents 'one old old'
kill -STOP "$(cat slow.pid)"
# A brick revokes a lock when another is requested, if its age in whole seconds exceeds `revocation-secs`.
sleep 2
overwrite mount two
seen="after the second write: $(contents)"
for n in 1 2 3; do await grep -q 'Lock revocation' brick$n.log; done

kill -CONT "$(cat slow.pid)"
wait $writer || seen+='; the first write fails'
# The client unlocks after it has updated the counters, and the bricks refuse that request.
for n in 1 2 3; do await grep -q 'Matching lock not found for unlock' brick$n.log; done
seen+="; after the first: $(contents); pending: $(count_entries)"
glusterfsd --version | head -n 1
echo "$seen"
if [ "$seen" != 'after the second write: two two two; after the first: two one one; pending: 0' ]; then
	echo 'CHANGED: the writes or the bricks are not as described.'
	exit 1
fi
echo 'As described: the replicas differ, and no heal is pending.'
