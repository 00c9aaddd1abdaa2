#!/bin/bash
# GlusterFS returns ENOENT for an existing file when two clients look it up concurrently while one server is down and
# another is back up but not yet healed. (A single client gets ENOTCONN, because too few servers have the file.)
# This affects programs that create a file if it is missing. The server that lacks the name gets a second file or directory
# with that name:
# - After open(2) with O_CREAT, self-heal removes that file while it is open. Later writes are lost on that server,
#   and no heal is pending.
# - mkdir(2) correctly fails with EEXIST, but the name then returns EIO on all clients, permanently. The same applies to O_EXCL.
#
# Version:  GlusterFS 10.3 (Debian 12).
# Expected: ENOTCONN for both clients, and nothing is created.
# Seen:     both failures described above.
#
# Requires root (namespaces, FUSE). Exits with 0 if the behaviour still reproduces.
set -euo pipefail

if [ "${1-}" != inside ]; then
	work=$(mktemp -d)
	trap 'rm -rf "$work"' EXIT
	trap 'exit 1' HUP INT TERM
	mkdir "$work"/{packages,root}
	cd "$work/packages"
	timeout 120 apt-get -qq -o APT::Sandbox::User=root download attr=1:2.5.1-4 libaio1 libtirpc3 \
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
mkdir -p brick{1,2,3}/.glusterfs/indices mount other /run/gluster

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
for mount in mount other; do glusterfs -f client.vol -l "$PWD/$mount.log" $mount; done
await is_connected mount 111
mkdir mount/{files,directories}
stop_brick 3
echo 1 >mount/files/name
mkdir mount/directories/name
stop_brick 1
start_brick 3
await is_connected mount 011
await is_connected other 011

# The other client looks up the names continuously and modifies nothing.
while true; do [ -e other/files/name ] || [ -e other/directories/name ] || true; done &
looker=$!
opens() { exec 5>>mount/files/name; }
is_there_for_mkdir() { [[ $(mkdir mount/directories/name 2>&1) == *'File exists' ]]; }
listed=$(cd mount && echo */*)
await opens
await is_there_for_mkdir
kill $looker

start_brick 1
await is_connected mount 111
glusterfs -f healer.vol -l "$PWD/healer.log" --process-name glustershd --client-pid=-6
has() { [ "$(tr -d '\n' <"brick$1/files/name")" = "$2" ]; }
changelogs() { getfattr --dump --encoding=hex --match=trusted.afr brick?/files/name; }
is_healed() { ! changelogs | grep -q '=0x0*[1-9a-f]'; }
await has 3 1
# The first digits may be healed on all servers, including the one that was down: the open file reaches that server only now.
written=1
while has 3 $written && [ ${#written} -lt 6 ]; do
	digit=$((${#written} + 1))
	written+=$digit
	echo $digit >&5
	await has 1 $written
	await is_healed
done
directory=$(ls mount/directories/name 2>&1 || true)

glusterfsd --version | head -n 1
echo "the listing meanwhile: $listed"
echo "written: $written; nothing is to be healed"
for n in 1 2 3; do echo "server $n has: $(tr -d '\n' <brick$n/files/name)"; done
echo "the directory: ${directory:-can be listed}"
if has 3 $written; then
	echo "CHANGED: what is written reaches all servers."
	exit 1
elif [[ $directory != *'Input/output error' ]]; then
	echo "CHANGED: the directory can be listed."
	exit 1
fi
echo "As described: a server lacks what was written, nothing is to be healed, and the directory can't be listed."
