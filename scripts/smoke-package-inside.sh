#!/bin/bash
# The part of smoke-package.sh that runs in namespaces of its own: smoke-package-inside.sh WORK CLEAN. Not to be called by hand.
set -eu
work=$1 clean=$2
. "$(dirname "$0")/smoke-root.sh"
make_root

inside() { chroot "$root" "$@"; }

[ "$clean" = yes ] || shell "there is a repository of /etc" 'git init -q /etc'
[ "$clean" = yes ] || shell "dpkg installs it" 'dpkg --force-unsafe-io -i /mnt/first.deb'
shell "there is no Node.js but its own" '! command -v node && /usr/lib/hekafs/bin/node --version'
shell "the configuration file is right" 'hekafsd --check-config'
shell "glusterd runs" 'glusterd -p /run/glusterd.pid'
eventually "glusterd answers" 'gluster --mode=script pool list'
step "mount -t hekafs" mount -t hekafs hekafs /etc/hekafs
shell "it is mounted, and says what to do" 'grep -q " /etc/hekafs fuse.hekafs " /proc/mounts && grep hfs_config /etc/hekafs/.hekafs/reason'
eventually "hfs_config serve founds a filesystem" 'hfs_config serve --found'
step "hfs_config init" hfs_config init
eventually "it is healthy" 'test -e /etc/hekafs/.hekafs/healthy'
shell "hfs_config token creates the keyring" 'hfs_config token | grep -q "^hekafs1[.]" && test -e /var/lib/hekafs/keyring.json'
shell "it can be written" 'echo kept >/etc/hekafs/file && cat /run/hekafs/hekafsd.pid >/tmp/pid'

[ "$clean" = yes ] || shell "the repository of /etc does not take it for this machine's" '[ -z "$(git -C /etc status --porcelain -uall -- hekafs)" ] && [ -n "$(git -C /etc status --porcelain -- hekafs.conf)" ]'

shell "dpkg upgrades it" 'dpkg --force-unsafe-io -i /mnt/second.deb'
shell "the new program runs" 'hfs_config status --json | grep -qE "\"version\": ?\"[^\"]*[+]next\"" && [ "$(cat /run/hekafs/hekafsd.pid)" = "$(cat /tmp/pid)" ]'
eventually "the mount stayed, and is healthy" 'test -e /etc/hekafs/.hekafs/healthy'
shell "with its files, and can be written" 'grep kept /etc/hekafs/file && echo more >>/etc/hekafs/file'

step "umount" umount /etc/hekafs
shell "nothing is mounted, nothing runs" '! grep hekafs /proc/mounts | grep fuse && ! kill -0 "$(cat /run/hekafs/hekafsd.pid 2>/dev/null || echo 999999)"'
shell "nothing can be written below the mount point" '! touch /etc/hekafs/lost'
step "hekafsd --daemonize" hekafsd --daemonize
eventually "healthy again" 'test -e /etc/hekafs/.hekafs/healthy'
shell "dpkg removes it, and says what stays and how to give it up" 'dpkg -r hekafs 2>&1 | tee /tmp/said && grep "^hekafs: .*: /var/lib/hekafs/bricks/" /tmp/said && grep "hfs_config remove smoke$" /tmp/said'
shell "the daemon has ended" '! grep fuse.hekafs /proc/mounts && ! pgrep -f "lib/hekafs/[d]ist"'
[ "$clean" = yes ] || shell "the repository of /etc is as it was" '! grep -x /hekafs/ /etc/.gitignore'
shell "state and configuration stay" 'test -e /etc/hekafs.conf && test -e /var/lib/hekafs/state.json'
shell "dpkg purges it without a question" 'dpkg -P hekafs && test ! -e /etc/hekafs.conf && test ! -e /etc/hekafs && test ! -e /var/log/hekafs && test ! -e /run/hekafs'
shell "the brick stays, with key and keyring" 'ls -A /var/lib/hekafs/bricks/*/file /var/lib/hekafs/node.pem /var/lib/hekafs/keyring.json'

shell "dpkg installs it again, and says that it goes on" 'dpkg --force-unsafe-io -i /mnt/first.deb | tee /tmp/said && grep "will resume that filesystem" /tmp/said && ! grep "no filesystem" /tmp/said'
step "mount again" mount -t hekafs hekafs /etc/hekafs
eventually "healthy with the old brick" 'test -e /etc/hekafs/.hekafs/healthy'
shell "the files are there" '[ "$(cat /etc/hekafs/file)" = "$(printf "kept\nmore")" ]'
shell "hekafsd is killed, and an open file goes on without systemd" 'exec 3>>/etc/hekafs/file && kill -KILL "$(cat /run/hekafs/hekafsd.pid)" && sleep 0.1 && echo again >&3'
shell "dpkg removes it right after hekafsd was killed" 'kill -KILL "$(cat /run/hekafs/hekafsd.pid)" && sleep 0.1 && dpkg -r hekafs'
eventually "brick and mounts are gone, too" '! grep -E "fuse.(hekafs|glusterfs)" /proc/mounts && ! pgrep -l "gluster(fs|fsd)$"'
chattr -i "$root/etc/hekafs" 2>/dev/null || true
shell "glusterd ends" 'kill "$(cat /run/glusterd.pid)"'
