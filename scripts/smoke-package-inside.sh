#!/bin/bash
# smoke-package-inside.sh WORK CLEAN: the part of smoke-package.sh that runs in private namespaces. Internal.
set -eu
work=$1 clean=$2
. "$(dirname "$0")/smoke-root.sh"
make_root

inside() { chroot "$root" "$@"; }

[ "$clean" = yes ] || shell "/etc is a git repository" 'git init -q /etc'
[ "$clean" = yes ] || shell "dpkg installs the package" 'dpkg --force-unsafe-io -i /mnt/first.deb'
shell "only the bundled Node.js is installed" '! command -v node && /usr/lib/hekafs/bin/node --version'
shell "the configuration file is valid" 'hekafsd --check-config'
shell "glusterd runs" 'glusterd -p /run/glusterd.pid'
eventually "glusterd responds" 'gluster --mode=script pool list'
step "mount -t hekafs" mount -t hekafs hekafs /etc/hekafs
shell "it is mounted, and says what to do" 'grep -q " /etc/hekafs fuse.hekafs " /proc/mounts && grep hfs_config /etc/hekafs/.hekafs/reason'
eventually "hfs_config serve bootstraps a filesystem" 'hfs_config serve --bootstrap'
step "hfs_config init" hfs_config init
eventually "the filesystem is healthy" 'test -e /etc/hekafs/.hekafs/healthy'
shell "hfs_config token creates the keyring" 'hfs_config token | grep -q "^hekafs1[.]" && test -e /var/lib/hekafs/keyring.json'
shell "the filesystem is writable" 'echo kept >/etc/hekafs/file && cat /run/hekafs/hekafsd.pid >/tmp/pid'

[ "$clean" = yes ] || shell "the /etc repository ignores the mount" '[ -z "$(git -C /etc status --porcelain -uall -- hekafs)" ] && [ -n "$(git -C /etc status --porcelain -- hekafs.conf)" ]'

shell "dpkg upgrades the package" 'dpkg --force-unsafe-io -i /mnt/second.deb'
shell "the new program runs" 'hfs_config status --json | grep -qE "\"version\": ?\"[^\"]*[+]next\"" && [ "$(cat /run/hekafs/hekafsd.pid)" = "$(cat /tmp/pid)" ]'
eventually "the mount stayed, and is healthy" 'test -e /etc/hekafs/.hekafs/healthy'
shell "the files are intact and writable" 'grep kept /etc/hekafs/file && echo more >>/etc/hekafs/file'

step "umount" umount /etc/hekafs
shell "nothing is mounted, nothing runs" '! grep hekafs /proc/mounts | grep fuse && ! kill -0 "$(cat /run/hekafs/hekafsd.pid 2>/dev/null || echo 999999)"'
shell "the bare mount point is not writable" '! touch /etc/hekafs/lost'
# Not every kernel has autofs. The arm64 test boots Debian's kernel, and requires these checks.
if grep -qw autofs /proc/filesystems; then
	cp "$(dirname "$0")/../native-tests/support/daemon/automount.py" "$work/debs"
	shell "an automounter starts" 'python3 /mnt/automount.py /etc/hekafs mount -t hekafs hekafs /etc/hekafs >/tmp/automount.log 2>&1 & echo $! >/tmp/pid'
	eventually "nothing is mounted before the first access" 'grep waiting /tmp/automount.log && ! grep fuse.hekafs /proc/mounts'
	shell "the first access mounts the filesystem" 'grep kept /etc/hekafs/file || ! cat /tmp/automount.log'
	shell "umount leaves the automount in place" 'umount /etc/hekafs && ! grep fuse.hekafs /proc/mounts && grep " /etc/hekafs autofs " /proc/mounts'
	shell "the automounter stops" 'umount -cil /etc/hekafs && kill "$(cat /tmp/pid)"'
fi
step "hekafsd --daemonize" hekafsd --daemonize
eventually "healthy again" 'test -e /etc/hekafs/.hekafs/healthy'
shell "dpkg removes it, and says what stays and how to give it up" 'dpkg -r hekafs 2>&1 | tee /tmp/said && grep "^hekafs: .*: /var/lib/hekafs/bricks/" /tmp/said && grep "hfs_config remove smoke$" /tmp/said'
shell "the daemon has exited" '! grep fuse.hekafs /proc/mounts && ! pgrep -f "lib/hekafs/[d]ist"'
[ "$clean" = yes ] || shell "the ignore rule for /etc is removed" '! grep -x /hekafs/ /etc/.gitignore'
shell "state and configuration stay" 'test -e /etc/hekafs.conf && test -e /var/lib/hekafs/state.json'
shell "dpkg purges the package without prompting" 'dpkg -P hekafs && test ! -e /etc/hekafs.conf && test ! -e /etc/hekafs && test ! -e /var/log/hekafs && test ! -e /run/hekafs'
shell "the brick stays, with key and keyring" 'ls -A /var/lib/hekafs/bricks/*/file /var/lib/hekafs/node.pem /var/lib/hekafs/keyring.json'

shell "dpkg installs it again, and says that it goes on" 'dpkg --force-unsafe-io -i /mnt/first.deb | tee /tmp/said && grep "will resume that filesystem" /tmp/said && ! grep "no filesystem" /tmp/said'
step "mount again" mount -t hekafs hekafs /etc/hekafs
eventually "healthy with the old brick" 'test -e /etc/hekafs/.hekafs/healthy'
shell "the files are there" '[ "$(cat /etc/hekafs/file)" = "$(printf "kept\nmore")" ]'
shell "an open file survives kill -9 of hekafsd without systemd" 'exec 3>>/etc/hekafs/file && kill -KILL "$(cat /run/hekafs/hekafsd.pid)" && sleep 0.1 && echo again >&3'
shell "dpkg removes the package right after hekafsd was killed" 'kill -KILL "$(cat /run/hekafs/hekafsd.pid)" && sleep 0.1 && dpkg -r hekafs'
eventually "brick and mounts are gone, too" '! grep -E "fuse.(hekafs|glusterfs)" /proc/mounts && ! pgrep -l "gluster(fs|fsd)$"'
chattr -i "$root/etc/hekafs" 2>/dev/null || true
shell "glusterd stops" 'kill "$(cat /run/glusterd.pid)"'
