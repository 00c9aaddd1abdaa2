#!/bin/bash
# The second brick misses an append, so the others blame it. While the third is down, the first heals the second, with a
# volfile that omits the third (see gluster-heals-wait-for-all-bricks.sh). Both then take another append. The third brick
# returns with its obsolete blame, and the first goes down. The remaining two blame each other, and the counters do not
# show which blame is older. AFR refuses to look up the file, although the second brick has every write. The mount log
# says "no read subvols", and other files remain readable.
#
# Version:  GlusterFS 10.3 (Debian 12).
# Expected: a quorum that includes a complete replica serves the file.
# Seen:     "contents: 123 123 12; blame: 2>3 3>2; without brick 1: ENOTCONN, control: ok; with it: 123".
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

# blames BRICK OTHER FILE: checks the data counter, which is the first of the attribute's three.
blames() { getfattr -e hex -n "trusted.afr.client$2" "brick$1/$3" 2>/dev/null | grep -qE '=0x0{0,7}[1-9a-f]'; }
is_healed() { cmp -s brick{1,2}/file && ! blames 1 2 file; }
# Starts one brick before it stops the other, so that the mount always has quorum.
swap_bricks() { # swap_bricks START STOP CONNECTED
	start_brick "$1"
	await is_connected mount 111
	stop_brick "$2"
	await is_connected mount "$3"
}
read_file() { perl -e 'print open(FILE, "<", $ARGV[0]) ? <FILE> : $!{ENOTCONN} ? "ENOTCONN" : "$!"' "mount/$1"; }

for n in 1 2 3; do start_brick $n; done
glusterfs -f client.vol -l "$PWD/mount.log" --entry-timeout=0 --attribute-timeout=0 mount
await is_connected mount 111
printf 1 >mount/file
printf ok >mount/control
stop_brick 2
await is_connected mount 101
printf 2 >>mount/file
await blames 3 2 file

swap_bricks 2 3 110
glusterfs -f partial.vol -p "$PWD/partial.pid" -l "$PWD/partial.log" --process-name glustershd --client-pid=-6
await is_healed
healer=$(cat partial.pid)
kill "$healer"
await is_gone "$healer"
printf 3 >>mount/file
await blames 2 3 file

swap_bricks 3 1 011
seen="contents: $(paste -d ' ' brick{1,2,3}/file); blame:"
if blames 2 3 file; then seen+=' 2>3'; fi
if blames 3 2 file; then seen+=' 3>2'; fi
seen+="; without brick 1: $(read_file file), control: $(read_file control)"
await grep -q 'no read subvols for /file' mount.log
start_brick 1
await is_connected mount 111
seen+="; with it: $(read_file file)"
glusterfsd --version | head -n 1
echo "$seen"
if [ "$seen" != 'contents: 123 123 12; blame: 2>3 3>2; without brick 1: ENOTCONN, control: ok; with it: 123' ]; then
	echo 'CHANGED: the bricks or the reads are not as described.'
	exit 1
fi
echo 'As described: two bricks are in split brain, although one of them has every write.'
