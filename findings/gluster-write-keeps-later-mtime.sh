#!/bin/bash
# With features/utime, which glusterd puts into every client graph, a write never moves a file's mtime backwards. If the mtime
# lies in the future, because the last writer's clock is ahead or a user has set it, the content changes and the mtime does not.
# A write of the same size is then invisible to everything that compares size and mtime: make, rsync, and the page caches of
# other clients.
#
# Version:  GlusterFS 10.3 (Debian 12).
# Expected: write(2) sets the mtime to the current time, as on a local filesystem.
# Seen:     the mtime stays an hour ahead. Setting an earlier time explicitly does work.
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
	timeout -s KILL 60 unshare --mount --net --pid --fork --kill-child --mount-proc bash "$0" inside "$work" || exit
	exit
fi

cd "$2"
# GlusterFS loads its translators from under /usr.
mount -t overlay -o "lowerdir=$PWD/root/usr:/usr" overlay /usr
LD_LIBRARY_PATH=$(echo "$PWD"/root/lib/*-linux-gnu)
export LD_LIBRARY_PATH
mount -t tmpfs tmpfs /run
ip link set lo up
mkdir brick mount

cat >brick.vol <<END
volume posix
    type storage/posix
    option directory $PWD/brick
    option health-check-interval 0
end-volume
volume brick
    type features/locks
    subvolumes posix
end-volume
volume server
    type protocol/server
    option transport-type tcp
    option transport.socket.listen-port 24100
    option auth.addr.brick.allow 127.0.0.1
    subvolumes brick
end-volume
END
cat >client.vol <<END
volume client
    type protocol/client
    option transport-type tcp
    option remote-host 127.0.0.1
    option remote-port 24100
    option remote-subvolume brick
end-volume
volume utime
    type features/utime
    subvolumes client
end-volume
END

glusterfsd -f brick.vol -l "$PWD/brick.log"
glusterfs -f client.vol -l "$PWD/client.log" --attribute-timeout=0 --entry-timeout=0 mount
mountpoint -q mount

# Prints how many minutes the file's mtime is ahead of the clock.
minutes_ahead() { echo $((($(stat -c %Y "$1") - $(date +%s) + 30) / 60)); }
overwrite() {
	echo old >"$1"
	touch -d '+1 hour' "$1"
	echo new 1<>"$1"
	grep -qx new "$1"
	minutes_ahead "$1"
}
on_local=$(overwrite local-file)
on_gluster=$(overwrite mount/file)
touch -d "@$(date +%s)" mount/file
explicit=$(minutes_ahead mount/file)

glusterfsd --version | head -n 1
echo "minutes that the mtime is ahead after a write, local filesystem: $on_local"
echo "minutes that the mtime is ahead after a write, GlusterFS:        $on_gluster"
echo "the same after setting the current time explicitly:              $explicit"
if [ "$on_local" != 0 ] || [ "$explicit" != 0 ]; then
	echo "Nothing is shown: the first and the last figure should be 0."
	exit 1
elif [ "$on_gluster" != 60 ]; then
	echo "CHANGED: a write replaces a later mtime."
	exit 1
fi
echo "As described: a write leaves a later mtime unchanged."
