#!/bin/bash
# A brick stores each name of a file in an extended attribute, and ext4 has one block for all attributes of an inode. With some
# 40 hard links, AFR has no room to record that a brick has missed a write. It acknowledges the write and the fsync anyway.
#
# Version:  GlusterFS 10.3 (Debian 12).
# Expected: while one of three bricks is down, a write either fails or makes the other bricks blame that brick.
# Seen:     the write succeeds and no brick is blamed, so a heal cannot tell which replica is outdated.
#
# Requires root (namespaces, FUSE, a loop device) and mkfs.ext4. Exits with 0 if the behaviour still reproduces.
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
mkdir disk mount
mkfs.ext4 -q -b 4096 -I 256 disk.img 100M >/dev/null
mount -o loop disk.img disk

for i in 1 2 3; do
	mkdir disk/$i
	cat >brick$i.vol <<END
volume posix
    type storage/posix
    option directory $PWD/disk/$i
    option health-check-interval 0
end-volume
volume brick
    type features/locks
    subvolumes posix
end-volume
volume server
    type protocol/server
    option transport-type tcp
    option transport.socket.listen-port 2410$i
    option auth.addr.brick.allow 127.0.0.1
    subvolumes brick
end-volume
END
	cat >>client.vol <<END
volume volume-client-$i
    type protocol/client
    option transport-type tcp
    option remote-host 127.0.0.1
    option remote-port 2410$i
    option remote-subvolume brick
end-volume
END
	glusterfsd -f brick$i.vol -l "$PWD/brick$i.log" -p "$PWD/brick$i.pid"
done
cat >>client.vol <<END
volume afr
    type cluster/replicate
    option quorum-type auto
    option eager-lock off
    subvolumes volume-client-1 volume-client-2 volume-client-3
end-volume
END
glusterfs -f client.vol -l "$PWD/client.log" mount
mountpoint -q mount

# The room that the last link leaves depends on the lengths of the names, so several lengths are tried.
files=(a bbbbb ccccccccc ddddddddddddd eeeeeeeeeeeeeeeee)
for file in plain "${files[@]}"; do echo old-content >"mount/$file"; done
for file in "${files[@]}"; do
	for i in {10..99}; do ln "mount/$file" "mount/$file$i.conf" 2>/dev/null || break; done
done
kill "$(cat brick3.pid)"
until grep -q 'volume-client-3: disconnected' client.log; do sleep 0.1; done

overwrite() {
	if ! echo new | dd of="mount/$1" conv=fsync status=none; then
		echo refused
	elif [ -n "$(getfattr -m afr.volume-client-3 disk/[12]/"$1")" ]; then
		echo blamed
	else
		echo unrecorded
	fi
}
plain=$(overwrite plain)
linked=$(for file in "${files[@]}"; do overwrite "$file"; done | xargs)

glusterfsd --version | head -n 1
echo "write to a file with one name:   $plain"
echo "writes to files with many names: $linked"
if [ "$plain" != blamed ]; then
	echo "Nothing is shown: the first write should blame the stopped brick."
	exit 1
elif [[ $linked != *unrecorded* ]]; then
	echo "CHANGED: every write is refused or recorded."
	exit 1
fi
echo "As described: a write is acknowledged without blame for the brick that missed it."
