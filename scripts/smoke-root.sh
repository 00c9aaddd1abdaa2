# Sets up a root directory for testing the Debian package, and runs checks in it. Sourced by bash in private
# namespaces; needs $work (created by smoke-package.sh), $clean, and a function `inside` that runs a command in that
# root.
# shellcheck shell=bash
root=$work/root

# Creates a private /dev, because systemd and the package's scripts may change it.
make_devices() {
	local name
	mount -t tmpfs -o mode=755 tmpfs "$1"
	for name in null zero full random urandom tty fuse; do
		touch "$1/$name"
		mount --bind "/dev/$name" "$1/$name"
	done
	mkdir "$1/pts" "$1/shm"
	mount -t devpts -o newinstance,ptmxmode=0666,mode=620 devpts "$1/pts"
	mount -t tmpfs -o mode=1777 tmpfs "$1/shm"
	ln -s pts/ptmx "$1/ptmx"
	ln -s /proc/self/fd "$1/fd"
}

make_root() {
	mount --make-rprivate /
	if [ "$clean" = no ]; then
		mount -t overlay -o "lowerdir=/,upperdir=$work/upper,workdir=$work/overlay-work" overlay "$root"
		# The package ships these programs itself.
		rm -f "$root"/usr/bin/node "$root"/usr/local/bin/{node,hekafsd,hfs_config}
		# glusterd runs geo-replication's Python program a dozen times at each start.
		find "$root"/usr/lib/*/glusterfs -maxdepth 1 -type f -name gsyncd | while read -r gsyncd; do
			printf '#!/bin/sh\necho gsyncd.py 0.0\n' >"$gsyncd"
		done
	fi
	mkdir -p "$root/var/lib/hekafs" "$root/var/lib/glusterd"
	# Bricks belong on ext4 or XFS, not on an overlay.
	mount --bind "$work/state" "$root/var/lib/hekafs"
	mount --bind "$work/glusterd" "$root/var/lib/glusterd"
	mount --bind "$work/debs" "$root/mnt"
	mount -t proc proc "$root/proc"
	mount -t sysfs -o ro sysfs "$root/sys"
	make_devices "$root/dev"
	mount -t tmpfs -o mode=755 tmpfs "$root/run"
	mount -t tmpfs -o mode=1777 tmpfs "$root/tmp"
	mkdir -p "$root/run/gluster" "$root/run/lock"
	hostname smoke
	ip link set lo up
	printf '127.0.0.1 localhost smoke\n' >"$root/etc/hosts"
}

step() { # step WHAT COMMAND…: the command must succeed within $limit_s, by default a minute
	local what=$1
	shift
	inside env -i PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin LANG=C.UTF-8 DEBIAN_FRONTEND=noninteractive timeout --kill-after=5 "${limit_s:-60}" "$@" </dev/null >"$work/output" 2>&1 || {
		echo "✘ $what: exit code $? of: $*"
		cat "$work/output"
		inside sh -c 'tail -n 20 /var/log/hekafs/hekafsd.log; journalctl -n 20 --no-pager' 2>/dev/null || true
		exit 1
	}
	echo "✔ $what"
}
shell() { step "$1" sh -c "$2"; }
# Retries a shell command for 40 s.
wait_until='i=0; until eval "$0"; do i=$((i + 1)); [ $i -lt 400 ] || exit 1; sleep 0.1; done'
eventually() { step "$1" sh -c "$wait_until" "$2"; }
