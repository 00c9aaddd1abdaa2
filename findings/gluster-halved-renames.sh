#!/bin/bash
# A file on GlusterFS becomes permanently unreadable if all servers lose power just after a rename has replaced it, and one
# server has already persisted the rename. Two of three servers agree on the old file, yet every client gets
# "Input/output error". While all servers are up, GlusterFS sets no marker on the directory during a rename. Afterwards,
# therefore, no server is blamed, no heal is pending, and the self-heal daemon does nothing.
#
# Version:  GlusterFS 10.3 (Debian 12).
# Expected: clients read the file that two of three servers have, or at least a heal is pending.
# Seen:     neither.
#
# To simulate the power failure, two servers restart from a copy of their brick directory taken just before the rename.
# ext4 commits directory entries every 5 s.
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
mkdir -p brick{1,2,3}/.glusterfs/indices mount after /run/gluster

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
glusterfs -f client.vol -l "$PWD/client.log" mount
await is_connected mount 111
echo former >mount/file
echo new >mount/temporary
for n in 1 2; do cp -a brick$n disk$n; done
mv mount/temporary mount/file
before=$(cat mount/file)

for n in 1 2 3; do stop_brick $n; done
umount -l mount
for n in 1 2; do
	rm -r brick$n
	mv disk$n brick$n
done
for n in 1 2 3; do start_brick $n; done
glusterfs -f client.vol -l "$PWD/after.log" after
await is_connected after 111
glusterfs -f healer.vol -l "$PWD/healer.log" --process-name glustershd --client-pid=-6
# The self-heal daemon crawls every 5 s, so this allows two crawls.
sleep 12
after=$(cat after/file 2>&1 || true)
marks=$(getfattr --dump --encoding=hex --match=trusted.afr brick? brick?/file 2>/dev/null | grep '=0x0*[1-9a-f]' || true)
pending=$(find brick?/.glusterfs/indices -type f ! -name 'xattrop-*' ! -name 'dirty-*' ! -name 'entry-changes-*')

glusterfsd --version | head -n 1
echo "before the power cut: $before"
for n in 1 2 3; do echo "server $n has: $(cat brick$n/file)"; done
echo "after it: $after"
echo "marks: ${marks:-none}; to be healed: ${pending:-nothing}"
if [ "$before" != new ] || [ "$(cat brick{1,2,3}/file | tr '\n' ' ')" != 'former former new ' ]; then
	echo "Not as described: the servers should differ in the file."
	exit 1
elif [[ $after != *'Input/output error' ]]; then
	echo "CHANGED: the file can be read."
	exit 1
elif [ -n "$marks$pending" ]; then
	echo "CHANGED: it is known that something is to be healed."
	exit 1
fi
echo "As described: the file can't be read, and nothing is to be healed."
