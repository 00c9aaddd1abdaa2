#!/bin/bash
# smoke-posix-inside.sh WORK CLEAN: the part of smoke-package.sh --posix that runs in private namespaces. Prints the
# lines "overlay: JSON", "gluster: JSON" and "localfs: JSON". Internal.
set -eu
work=$1 clean=$2
. "$(dirname "$0")/smoke-root.sh"
make_root

inside() { chroot "$root" "$@"; }

cp "$(dirname "$0")/../native-tests/support/clients/posix-answers.py" "$work/debs"
shell "dpkg installs the package" 'dpkg --force-unsafe-io -i /mnt/first.deb'
shell "glusterd runs" 'glusterd -p /run/glusterd.pid'
eventually "glusterd responds" 'gluster --mode=script pool list'
step "mount -t hekafs" mount -t hekafs hekafs /etc/hekafs
eventually "hfs_config serve bootstraps a filesystem" 'hfs_config serve --bootstrap'
eventually "the filesystem is healthy" 'test -e /etc/hekafs/.hekafs/healthy'
# All paths have the same length, because some cases reach the limit of 4,095 bytes.
shell "the three filesystems are mounted side by side" 'cd /tmp && mkdir overlay gluster localfs && mount --bind /etc/hekafs overlay && mount --bind /mnt localfs &&
	mount --bind "$(grep -o "/run/hekafs/gen/[0-9]*" /proc/mounts | tail -n 1)" gluster'
for name in overlay gluster localfs; do
	limit_s=500 shell "the cases run on $name" "mkdir /tmp/$name/$name && BACKING=GlusterFS python3 /mnt/posix-answers.py /tmp/$name/$name >/mnt/results"
	echo "$name: $(cat "$work/debs/results")"
done
shell "umount" 'umount -i /tmp/overlay /tmp/gluster && umount /etc/hekafs'
