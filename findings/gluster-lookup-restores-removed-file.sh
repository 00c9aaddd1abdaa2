#!/bin/bash
# A writer reaches two of three bricks, and a reader all three. The writer removes a file, and both of its bricks blame the
# third. A lookup by the reader heals that name, but locks only the name. If the writer is creating any other file in the
# directory at that moment, AFR takes the dirty flag of that transaction for an interrupted change, ignores the blame, and
# copies the removed file back to all bricks. No process or connection fails meanwhile.
#
# Version:  GlusterFS 10.3 (Debian 12).
# Expected: no removed file returns.
# Seen:     none of 40 returned while the writer was idle, and some while it created other files.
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
replicated 'eager-lock off' {data,metadata,entry}'-self-heal off' >reader.vol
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
	glusterfs -f $name.vol -l "$PWD/$name.log" --entry-timeout=0 --attribute-timeout=0 $name
done
await is_connected reader 111
await is_connected writer 011
mkdir reader/{idle,busy}
touch reader/{idle,busy}/old{1..40}
rm writer/{idle,busy}/old{1..40}

look_up() { for n in {1..40}; do stat "reader/$1/old$n" >/dev/null 2>&1 || true; done; }
count_returned() { find "brick2/$1" -name 'old*' | wc -l; }
look_up idle
for n in {1..5000}; do [ -e finished ] || : >"writer/busy/new$n"; done &
await test -e brick2/busy/new1
look_up busy
touch finished
wait

glusterfsd --version | head -n 1
echo "returned of 40: $(count_returned idle) with an idle writer, $(count_returned busy) with a busy one"
if [ "$(count_returned idle)" != 0 ] || [ "$(count_returned busy)" = 0 ]; then
	echo 'CHANGED: the counts are not as described.'
	exit 1
fi
echo 'As described: lookups restored removed files while other files were being created.'
