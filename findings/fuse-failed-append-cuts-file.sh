#!/bin/bash
# When a write fails on a GlusterFS log file opened with O_APPEND and O_DIRECT, Linux truncates the file to the size that
# this machine last fetched. Data that other machines have appended since is lost, although their writes were acknowledged.
# Linux does this on any FUSE filesystem: a failed direct write past EOF may have extended the file, so fuse_direct_IO()
# rolls the extension back. It does not fetch the current size first, and an append always writes past EOF.
# The file is not truncated without O_DIRECT, or if the filesystem itself sets FOPEN_DIRECT_IO (glusterfs --direct-io-mode=on).
#
# Version:  Linux 6.1 and later, GlusterFS 10.3 (Debian 12).
# Expected: the successfully appended line is preserved.
# Seen:     the line is lost.
#
# GlusterFS's test translator, debug/error-gen, makes the write fail; a full disk has the same effect.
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
	timeout -s KILL 120 unshare --mount --net --pid --fork --kill-child --mount-proc bash "$0" inside "$work" || exit
	exit
fi

cd "$2"
# GlusterFS loads its translators from under /usr.
mount -t overlay -o "lowerdir=$PWD/root/usr:/usr" overlay /usr
LD_LIBRARY_PATH=$(echo "$PWD"/root/lib/*-linux-gnu)
export LD_LIBRARY_PATH
mount -t tmpfs tmpfs /run
ip link set lo up
mkdir -p brick failing direct other /run/gluster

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
    option transport.socket.listen-port 24101
    option auth.addr.brick.allow 127.0.0.1
    subvolumes brick
end-volume
END
cat >other.vol <<END
volume client
    type protocol/client
    option transport-type tcp
    option remote-host 127.0.0.1
    option remote-port 24101
    option remote-subvolume brick
    option filter-O_DIRECT on
end-volume
END
cat other.vol - >failing.vol <<END
volume errors
    type debug/error-gen
    option enable write
    option failure 100
    option error-no ENOSPC
    subvolumes client
end-volume
END
glusterfsd -f brick.vol -l "$PWD/brick.log"
glusterfs -f other.vol -l "$PWD/other.log" other
glusterfs -f failing.vol -l "$PWD/failing.log" failing
glusterfs -f failing.vol --direct-io-mode=on -l "$PWD/direct.log" direct

# Retries a command until it succeeds, for at most 30 s.
await() {
	local end=$((SECONDS + 30))
	until "$@" 2>/dev/null; do
		if [ $SECONDS -ge $end ]; then
			echo "Not as described: not within half a minute: $*"
			exit 1
		fi
		sleep 0.02
	done
}
has_open() { ls -l "/proc/$1/fd" | grep -q "$2\$"; }

# append_through MOUNT: a writer on MOUNT holds the log open while another client appends; then the writer's append fails.
append_through() {
	local writer
	echo first >other/log
	await grep -q first "$1/log"
	rm -f lines
	mkfifo lines
	dd if=lines of="$1/log" oflag=append,direct conv=notrunc bs=7 2>/dev/null &
	writer=$!
	exec {to}>lines
	await has_open "$writer" "/$1/log"
	echo second >>other/log
	echo failed >&"$to"
	exec {to}>&-
	if wait "$writer"; then
		echo "Not as described: the write through $1 did not fail."
		exit 1
	fi
	tr '\n' ' ' <brick/log
}
cut=$(append_through failing)
whole=$(append_through direct)

echo "Linux $(uname -r), $(glusterfsd --version | head -n 1)"
echo "two lines were written; after a third one has failed the file has: $cut"
echo "the same with --direct-io-mode=on: $whole"
if [ "$whole" != 'first second ' ]; then
	echo "CHANGED: the file is cut with --direct-io-mode=on, too."
	exit 1
elif [ "$cut" != 'first ' ]; then
	echo "CHANGED: nothing is cut."
	exit 1
fi
echo "As described: the second line is gone."
