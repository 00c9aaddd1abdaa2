#!/bin/bash
# One client keeps replacing a file by rename while another looks its name up. Sooner or later, with both idle again, every
# lookup returns the inode number and size of the current file together with the times of one that was replaced. A stat
# request for the same file returns the right times.
#
# Version:  GlusterFS 10.3 (Debian 12).
# Expected: the same mtime from both requests.
# Seen:     an older mtime from the lookup.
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
volume utime
    type features/utime
    subvolumes client
end-volume
END
glusterfsd -f brick.vol -l "$PWD/brick.log"
for mount in writer reader; do glusterfs -f client.vol -l "$PWD/$mount.log" --entry-timeout=0 $mount; done

glusterfsd --version | head -n 1
describe() { stat -c 'inode %i, mtime %.9Y' --cached="$1" reader/file; }
for ((round = 1; SECONDS < 40; round++)); do
	rm -f stop
	for _ in 1 2 3; do until [ -e stop ]; do [ -e reader/file ] || true; done & done
	for _ in 1 2 3; do echo text >writer/new && mv writer/new writer/file; done
	touch stop
	wait
	echo more >>writer/file
	describe always >/dev/null
	by_stat=$(describe never) by_lookup=$(describe always)
	if [ "$by_lookup" != "$by_stat" ] && [ "${by_lookup%,*}" = "${by_stat%,*}" ]; then
		printf 'round %d\nlookup: %s\nstat:   %s\n' $round "$by_lookup" "$by_stat"
		echo 'As described: a lookup returned the times of another file.'
		exit 0
	fi
done
echo "CHANGED: both agreed in $round rounds."
exit 1
