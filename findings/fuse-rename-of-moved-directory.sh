#!/bin/bash
# After another client has moved a directory to another parent, rename(2) of its new, valid path fails with ESTALE, however
# often it is repeated and although all cache timeouts are 0. One stat(2) of the path makes it work, so mv(1) never shows this.
# The kernel still has the directory's dentry under the old parent, and cannot move it while it holds the rename mutex.
#
# Version:  GlusterFS 10.3 (Debian 12), on the host's kernel (seen on Linux 7.3).
# Expected: the rename succeeds, as on the client that moved the directory.
# Seen:     ESTALE three times in a row; success after a stat.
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
mkdir brick one two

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
END

glusterfsd -f brick.vol -l "$PWD/brick.log"
for mount in one two; do
	glusterfs -f client.vol -l "$PWD/$mount.log" --attribute-timeout=0 --entry-timeout=0 "$mount"
	mountpoint -q "$mount"
done

# Calls rename(2) and nothing else, and prints "ok" or the error.
rename() { perl -e 'print rename($ARGV[0], $ARGV[1]) ? "ok" : $!{ESTALE} ? "ESTALE" : $!' "$@"; }
mkdir -p one/a/directory one/b one/c
mv two/a/directory two/b
before=$(for _ in 1 2 3; do echo "$(rename one/b/directory one/c/directory)"; done | xargs)
stat one/b/directory >/dev/null || true
after=$(rename one/b/directory one/c/directory)

glusterfsd --version | head -n 1
echo "three renames of the moved directory: $before"
echo "the same after a stat:                $after"
if [ "$before $after" != 'ESTALE ESTALE ESTALE ok' ]; then
	echo "CHANGED: the results differ from those described."
	exit 1
fi
echo "As described: rename(2) fails until the directory has been looked up by another call."
