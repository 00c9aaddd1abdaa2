#!/bin/bash
# A client truncates a file, and is killed while the brick executes that call slowly. The brick frees the client's lock at
# once, and a second client writes the file. Then the truncation takes effect. A brick without performance/io-threads and
# with one event thread executes the calls in the order of their arrival.
#
# Version:  GlusterFS 10.3 (Debian 12).
# Expected: the file has the content of the acknowledged write.
# Seen:     "parallel brick: ''; serial brick: 'new'".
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
mkdir /run/gluster

# Prints the content of the file after both calls.
overtake() { # overtake NAME PORT PASS_THROUGH EVENT_THREADS
	mkdir -p "$1"/{brick/.glusterfs,first,second}
	cd "$1"
	cat >brick.vol <<END
volume posix
    type storage/posix
    option directory $PWD/brick
end-volume
volume slow
    type debug/delay-gen
    option enable truncate,ftruncate
    option delay-percentage 100
    option delay-duration 3000000
    subvolumes posix
end-volume
volume threads
    type performance/io-threads
    option pass-through $3
    subvolumes slow
end-volume
volume brick
    type features/locks
    subvolumes threads
end-volume
volume server
    type protocol/server
    option transport-type tcp
    option transport.socket.listen-port $2
    option event-threads $4
    option auth.addr.brick.allow 127.0.0.1
    subvolumes brick
end-volume
END
	cat >client.vol <<END
volume client
    type protocol/client
    option transport-type tcp
    option remote-host 127.0.0.1
    option remote-port $2
    option remote-subvolume brick
end-volume
volume replicate
    type cluster/replicate
    option eager-lock off
    subvolumes client
end-volume
END
	glusterfsd -f brick.vol -l "$PWD/brick.log"
	for mount in first second; do glusterfs -f client.vol -p "$PWD/$mount.pid" -l "$PWD/$mount.log" $mount; done
	echo old | dd of=second/file conv=notrunc status=none
	truncate -s 0 first/file 2>/dev/null &
	sleep 1
	kill -KILL "$(cat first.pid)"
	echo new | dd of=second/file conv=notrunc status=none
	sleep 4
	cat brick/file
}

seen="parallel brick: '$(overtake parallel 24101 off 2)'; serial brick: '$(overtake serial 24102 on 1)'"
glusterfsd --version | head -n 1
echo "$seen"
if [ "$seen" != "parallel brick: ''; serial brick: 'new'" ]; then
	echo 'CHANGED: the files are not as described.'
	exit 1
fi
echo 'As described: the truncation has emptied the later write.'
