#!/bin/bash
# A GlusterFS mount lists files less than half as fast once it has looked up 65,536 of them, the default of --lru-limit.
# The option's help text mentions only the number of cached inodes. This affects ls -lR, du and backups of trees that are
# only slightly larger than the limit.
#
# Version:  GlusterFS 10.3 (Debian 12).
# Expected: listing the last 10,000 of 80,000 files takes about as long as on a mount without a limit.
# Seen:     8.9 s with the limit, 3.9 s without.
#
# Requires root (namespaces, FUSE) and takes a few minutes. Exits with 0 if the behaviour still reproduces.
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
	timeout -s KILL 900 unshare --mount --net --pid --fork --kill-child --mount-proc bash "$0" inside "$work" || exit
	exit
fi

cd "$2"
# GlusterFS loads its translators from under /usr.
mount -t overlay -o "lowerdir=$PWD/root/usr:/usr" overlay /usr
LD_LIBRARY_PATH=$(echo "$PWD"/root/lib/*-linux-gnu)
export LD_LIBRARY_PATH
mount -t tmpfs tmpfs /run
ip link set lo up
mkdir /run/disk maker limited unlimited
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
END
cat >>brick.vol <<END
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
glusterfs -f client.vol -l "$PWD/maker.log" --lru-limit=0 maker
mountpoint -q maker
seq 100 899 | xargs -P 4 -I {} bash -c 'mkdir maker/{} && for n in {1..100}; do : >maker/{}/$n; done'
glusterfs -f client.vol -l "$PWD/limited.log" limited
glusterfs -f client.vol -l "$PWD/unlimited.log" --lru-limit=0 unlimited
for mount in limited unlimited; do ls -lR "$mount"/{100..799} >/dev/null; done

# Alternate between the two mounts, so that background load affects both equally.
declare -A microseconds=([limited]=0 [unlimited]=0)
for directory in {800..899}; do
	for mount in limited unlimited; do
		began=${EPOCHREALTIME/[.,]/}
		ls -l "$mount/$directory" >/dev/null
		microseconds[$mount]=$((microseconds[$mount] + ${EPOCHREALTIME/[.,]/} - began))
	done
done

glusterfsd --version | head -n 1
echo "the last 10,000 files with the default limit: $((microseconds[limited] / 1000)) ms"
echo "the same with --lru-limit=0:                  $((microseconds[unlimited] / 1000)) ms"
if [ $((microseconds[limited] * 2)) -lt $((microseconds[unlimited] * 3)) ]; then
	echo "CHANGED: the limit costs less than half as much again."
	exit 1
fi
echo "As described: beyond the limit a listing takes much longer."
