#!/bin/bash
# Two writers reach two of three bricks. One creates a file in a directory while the other changes the directory's mode.
# For a granular heal, a brick records the new name before the creation, and the blame after it. The chmod sends its own
# counters in between, and the brick, which still blames no one, deletes the directory's list of names. The directory is
# then blamed without that list, and its entry heal fails every time.
#
# Version:  GlusterFS 10.3 (Debian 12).
# Expected: every blamed directory has its list in .glusterfs/indices/entry-changes, and is healed.
# Seen:     some of 200 directories have no list, and only those stay blamed.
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
mkdir -p brick{1,2,3}/.glusterfs/indices reader writer{1,2} /run/gluster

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
replicated 'eager-lock off' 'granular-entry-heal on' 'entry-self-heal on' >reader.vol
# Nothing listens on this port.
sed 's/remote-port 24101/remote-port 24109/' reader.vol | tee writer1.vol >writer2.vol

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
for name in reader writer{1,2}; do
	glusterfs -f $name.vol -l "$PWD/$name.log" --entry-timeout=0 --attribute-timeout=0 $name
done
await is_connected reader 111
for name in writer{1,2}; do await is_connected $name 011; done
mkdir reader/d{1..200}
for n in {1..200}; do
	chmod 700 "writer1/d$n" &
	touch "writer2/d$n/file"
	wait
done

read_xattr() { getfattr --only-values -n "$1" "brick2/$2" | od -An -tx1 | tr -d ' \n'; }
has_list() { [ -e "brick2/.glusterfs/indices/entry-changes/$(read_xattr trusted.gfid "$1" | sed -E 's/(.{8})(.{4})(.{4})(.{4})/\1-\2-\3-\4-/')" ]; }
# The last of the three counters is that of the entries.
is_blamed() { [[ $(read_xattr trusted.afr.client1 "$1") != *00000000 ]]; }
unlisted=$(for n in {1..200}; do has_list "d$n" || echo "d$n"; done | xargs)
# A listing makes the client heal that directory.
list_blamed() { for n in {1..200}; do if is_blamed "d$n"; then ls "reader/d$n" >/dev/null && echo "d$n"; fi; done | xargs; }
are_others_healed() { [ "$(list_blamed)" = "$unlisted" ]; }
await are_others_healed
for _ in {1..5}; do blamed=$(list_blamed); done

glusterfsd --version | head -n 1
echo "without a list: $(wc -w <<<"$unlisted"), still blamed: $(wc -w <<<"$blamed")"
if [ -z "$unlisted" ] || [ "$blamed" != "$unlisted" ]; then
	echo 'CHANGED: the directories are not as described.'
	exit 1
fi
echo 'As described: directories have lost their lists of changed names, and are not healed.'
