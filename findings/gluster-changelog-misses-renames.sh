#!/bin/bash
# GlusterFS's change journal, features/changelog, does not record file renames unless the client runs cluster/distribute.
# It does record the other entry operations: file creation, link, unlink and directory renames.
# This affects consumers of a brick's changelog, such as geo-replication and glusterfind, when used with a custom volfile:
# the copy keeps the old name permanently, and no error is reported. (glusterd includes cluster/distribute in every volfile
# that it generates.)
#
# Version:  GlusterFS 10.3 (Debian 12).
# Expected: a record of each rename.
# Seen:     no record of a file rename if the client lacks cluster/distribute, which must request the record with each rename.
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
mkdir -p brick/.glusterfs/changelogs plain distributed /run/gluster

cat >brick.vol <<END
volume posix
    type storage/posix
    option directory $PWD/brick
    option health-check-interval 0
end-volume
volume changelog
    type features/changelog
    option changelog on
    option changelog-brick $PWD/brick
    option changelog-dir $PWD/brick/.glusterfs/changelogs
    option fsync-interval 0
    option rollover-time 3600
    subvolumes posix
end-volume
volume brick
    type features/locks
    subvolumes changelog
end-volume
volume server
    type protocol/server
    option transport-type tcp
    option transport.socket.listen-port 24100
    option auth.addr.brick.allow 127.0.0.1
    subvolumes brick
end-volume
END
cat >plain.vol <<END
volume client
    type protocol/client
    option transport-type tcp
    option remote-host 127.0.0.1
    option remote-port 24100
    option remote-subvolume brick
end-volume
END
cat plain.vol - >distributed.vol <<END
volume distribute
    type cluster/distribute
    subvolumes client
end-volume
END

glusterfsd -f brick.vol -l "$PWD/brick.log"
for client in plain distributed; do
	glusterfs -f $client.vol -l "$PWD/$client.log" $client
	mountpoint -q $client
	mkdir $client/$client-directory
	touch $client/$client-file
	ln $client/$client-file $client/$client-file-linked
	mv $client/$client-directory $client/$client-directory-renamed
	mv $client/$client-file $client/$client-file-renamed
	rm $client/$client-file-linked
done

# Fields are NUL-terminated. An entry record (E) has the opcode and PARENT/NAME: 4 mkdir, 5 unlink, 8 rename, 9 link, 23 create.
records=$(cat brick/.glusterfs/changelogs/CHANGELOG* | tr '\0' ' ' | sed -E 's/ ([DEM][0-9a-f]{8}-)/\n\1/g')
has_rename_to() { grep -q "^E[^ ]* 8 .*/$1 *\$" <<<"$records"; }

glusterfsd --version | head -n 1
echo "$records"
for name in plain-directory-renamed distributed-directory-renamed distributed-file-renamed; do
	if ! has_rename_to $name; then
		echo "Nothing is shown: the control, the record of the rename to $name, is missing, too."
		exit 1
	fi
done
if has_rename_to plain-file-renamed; then
	echo "CHANGED: a file's rename is recorded without cluster/distribute."
	exit 1
fi
echo "As described: there is no record of the rename to plain-file-renamed, and there is one of each other rename."
