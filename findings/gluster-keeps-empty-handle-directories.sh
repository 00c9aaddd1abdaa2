#!/bin/bash
# A GlusterFS brick grows with the number of files that ever existed in it. Each new file gets a handle in
# .glusterfs/XX/YY, named after the first two bytes of its gfid. Removing the file leaves that directory behind, so
# replacing one file by rename approaches 65,536 empty directories: 256 MiB with ext4's blocks of 4 KiB.
#
# Version:  GlusterFS 10.3 (Debian 12).
# Expected: a brick with one file has a few handle directories.
# Seen:     990 empty handle directories after one file was replaced 1,000 times.
#
# Requires root (namespaces, FUSE) and takes under a minute. Exits with 0 if the behaviour still reproduces.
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
mkdir /run/disk mount
mkdir /run/disk/brick

cat >brick.vol <<END
volume posix
    type storage/posix
    option directory /run/disk/brick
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
END

glusterfsd -f brick.vol -l "$PWD/brick.log"
glusterfs -f client.vol -l "$PWD/client.log" mount
mountpoint -q mount
count_empty() { find /run/disk/brick/.glusterfs/?? -mindepth 1 -maxdepth 1 -type d -empty | wc -l; }
before=$(count_empty)
for n in {1..1000}; do
	echo "$n" >mount/new
	mv mount/new mount/status
done
umount mount
after=$(count_empty)

glusterfsd --version | head -n 1
echo "files in the brick: $(ls /run/disk/brick)"
echo "empty handle directories: $before before, $after after"
if [ $((after - before)) -lt 900 ]; then
	echo "CHANGED: removed files no longer leave a directory each."
	exit 1
fi
echo "As described: nearly every removed file has left a directory."
