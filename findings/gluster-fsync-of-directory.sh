#!/bin/bash
# A GlusterFS brick reports success for fsync(2) of a directory without making any system call to flush it to disk.
# This affects every program that replaces a file atomically (write a temporary file, fsync it, rename it, fsync the
# directory): if the server loses power within seconds, the new name is lost, although fsync reported it as durable.
#
# Version:  GlusterFS 10.3 (Debian 12). GlusterFS issue 3983; fixed upstream in 2024, but not in any release up to 11.2.
# Expected: the brick calls fsync or fdatasync for the directory, as it does for a file.
# Seen:     the brick does so only for the file.
#
# Requires root (namespaces, FUSE). Exits with 0 if the behaviour still reproduces.
set -euo pipefail

if [ "${1-}" != inside ]; then
	work=$(mktemp -d)
	trap 'rm -rf "$work"' EXIT
	trap 'exit 1' HUP INT TERM
	mkdir "$work"/{packages,root}
	cd "$work/packages"
	timeout 120 apt-get -qq -o APT::Sandbox::User=root download strace=6.1-0.1 libunwind8 libaio1 libtirpc3 \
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

# debug/trace, directly above the storage layer, logs the request for the directory and its reply.
cat >brick.vol <<END
volume posix
    type storage/posix
    option directory $PWD/brick
    option health-check-interval 0
end-volume
volume trace
    type debug/trace
    option log-file on
    option include-ops FSYNCDIR
    subvolumes posix
end-volume
volume brick
    type features/locks
    subvolumes trace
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

strace -f -y -o calls -e trace=fsync,fdatasync,syncfs,sync glusterfsd -N -f brick.vol -l "$PWD/brick.log" &
for _ in {1..100}; do
	if (: >/dev/tcp/127.0.0.1/24100) 2>/dev/null; then break; fi
	sleep 0.1
done
glusterfs -f client.vol -l "$PWD/client.log" mount
mountpoint -q mount

# Prints the brick's system calls during a command. strace logs each call before the brick can continue and reply.
calls_during() {
	local before
	before=$(wc -l <calls)
	"$@"
	tail -n "+$((before + 1))" calls | grep -o '[a-z]*sync.*' || true
}
mkdir mount/directory
echo new >mount/directory/temporary
of_file=$(calls_during sync mount/directory/temporary)
mv mount/directory/{temporary,file}
of_directory=$(calls_during sync mount/directory)

answer=$(grep -o 'trace_fsyncdir_cbk.*op_ret=.*' brick.log || true)

glusterfsd --version | head -n 1
echo "system calls of the brick for fsync of the file:      ${of_file:-none}"
echo "system calls of the brick for fsync of the directory: ${of_directory:-none}"
echo "the brick's answer for the directory: ${answer:-none}"
if [ -z "$of_file" ] || [[ $answer != *op_ret=0,* ]]; then
	echo "Nothing is shown: the file should have had a system call, and the directory a good answer."
	exit 1
elif [ -n "$of_directory" ]; then
	echo "CHANGED: fsync of a directory reaches the disk."
	exit 1
fi
echo "As described: fsync of a directory succeeds without a system call."
