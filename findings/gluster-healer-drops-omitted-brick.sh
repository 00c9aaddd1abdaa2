#!/bin/bash
# The third brick misses a write, and a self-heal daemon runs with a volfile that lists only the first two. The daemon
# finds no blame between these, takes the file's index entries for stale, and has them removed. When the third brick
# returns, a daemon with the full volfile heals a file that was written later, but not this one. The file's counters
# still blame the third brick.
#
# Version:  GlusterFS 10.3 (Debian 12).
# Expected: a file stays in a brick's index while one of its counters is not zero.
# Seen:     "index entries: 2, then 0; contents: new new old; blamed by: 1 2".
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
replicated() { # replicated BRICKS OPTION…, where BRICKS is the number of bricks, counted from the first
	local names
	names=$(seq -f client%g -s ' ' "$1")
	shift
	sed "/^volume ${names##* }/,/^end-volume/{/^end-volume/q}" clients.vol
	echo 'volume replicate'
	echo '    type cluster/replicate'
	printf '    option %s\n' "afr-pending-xattr ${names// /,}" "$@"
	echo "    subvolumes $names"
	echo 'end-volume'
}
replicated 3 'quorum-type auto' >client.vol
healing=('iam-self-heal-daemon yes' {data,metadata,entry}'-self-heal on' 'self-heal-daemon on' 'heal-timeout 5')
replicated 2 "${healing[@]}" >partial.vol
replicated 3 "${healing[@]}" >full.vol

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

start_healer() { glusterfs -f "$1.vol" -p "$PWD/$1.pid" -l "$PWD/$1.log" -L DEBUG --process-name glustershd --client-pid=-6; }
# has_swept HEALER BRICK COUNT
has_swept() { [ "$(grep -c "finished index sweep on subvol client$2" "$1.log")" -ge "$3" ]; }
count_entries() { find brick?/.glusterfs/indices/{xattrop,dirty} -type f -name '????????-*' | wc -l; }
# blames BRICK OTHER FILE: checks the data counter, which is the first of the attribute's three.
blames() { getfattr -e hex -n "trusted.afr.client$2" "brick$1/$3" 2>/dev/null | grep -qE '=0x0{0,7}[1-9a-f]'; }

for n in 1 2 3; do start_brick $n; done
glusterfs -f client.vol -l "$PWD/mount.log" mount
await is_connected mount 111
echo old | tee mount/{file,control} >/dev/null
stop_brick 3
await is_connected mount 110
echo new >mount/file
has_two_entries() { [ "$(count_entries)" = 2 ]; }
await has_two_entries
seen="index entries: $(count_entries)"

start_healer partial
for n in 1 2; do await has_swept partial $n 2; done
healer=$(cat partial.pid)
kill "$healer"
await is_gone "$healer"
seen+=", then $(count_entries)"

echo new >mount/control
start_brick 3
start_healer full
await grep -q new brick3/control
for n in 1 2 3; do await has_swept full $n 3; done
seen+="; contents: $(cat brick{1,2,3}/file | xargs)"
seen+="; blamed by: $(for n in 1 2; do if blames $n 3 file; then echo $n; fi; done | xargs)"
glusterfsd --version | head -n 1
echo "$seen"
if [ "$seen" != 'index entries: 2, then 0; contents: new new old; blamed by: 1 2' ]; then
	echo 'CHANGED: the indices or the bricks are not as described.'
	exit 1
fi
echo 'As described: the third brick is blamed and stale, and no heal is pending.'
