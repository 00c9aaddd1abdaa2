#!/bin/bash
# One client swaps the nesting of two directories with two ordinary renames. Another client, which knew the old nesting,
# then lists the moved directory but cannot look it up: it has kept the inner directory's former name, and finds a cycle.
# The error ends when that former name is looked up, which no path allows any more.
#
# Version:  GlusterFS 10.3 (Debian 12).
# Expected: inner/outer exists on both clients.
# Seen:     the reader lists "outer", gets ENOENT for it, and logs "detected cyclic loop formation".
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
mkdir -p brick writer reader /run/gluster

cat >brick.vol <<END
volume posix
    type storage/posix
    option directory $PWD/brick
    option health-check-interval 0
end-volume
volume brick
    type performance/io-threads
    subvolumes posix
end-volume
volume server
    type protocol/server
    option transport-type tcp
    option transport.socket.listen-port 24101
    option auth.addr.brick.allow 127.0.0.1
    subvolumes brick
end-volume
END
cat >client.vol <<END
volume client
    type protocol/client
    option transport-type tcp
    option remote-host 127.0.0.1
    option remote-port 24101
    option remote-subvolume brick
end-volume
END
glusterfsd -f brick.vol -l "$PWD/brick.log"
for mount in writer reader; do glusterfs -f client.vol -l "$PWD/$mount.log" --entry-timeout=0 $mount; done

glusterfsd --version | head -n 1
mkdir -p writer/outer/inner
exec 3<reader/outer 4<reader/outer/inner
mv writer/outer/inner writer/inner
mv writer/outer writer/inner/outer
echo "listed: $(ls reader/inner)"
if [ "$(ls reader/inner)" != outer ] || stat reader/inner/outer || ! grep -om1 'detected cyclic loop formation' reader.log; then
	echo 'CHANGED: the reader does not refuse a listed directory because of a cycle.'
	exit 1
fi
test ! -e /proc/self/fd/3/inner
test -d reader/inner/outer
echo 'As described: the directory was missing until the former name was looked up through a descriptor.'
