#!/bin/bash
# Tests the Debian package in a private root directory and namespaces: bootstrap, mount, write, upgrade, remove, purge
# and reinstall. Prints a line per check and exits with 1 at the first failure.
usage() {
	cat <<'USAGE'
Usage: scripts/smoke-package.sh [--debootstrap] [--systemd | --posix] DEB

  --debootstrap   use a fresh Debian 12 from debootstrap (takes minutes and needs a Debian mirror: npm run smoke);
                  default: an overlay on this machine's root, which must have the dependencies of DEB
  --systemd       boot the root directory with systemd in a container, and also test the package hekafs-follower
                  beside DEB; default: run only the package's programs
  --posix         only run the POSIX cases on the mount, on GlusterFS and on the disk, and print their results

On amd64, an arm64 package runs in an emulated Debian 12, without --debootstrap or --systemd. That needs a Debian
mirror and qemu-system-aarch64.
USAGE
}
set -eu
here=$(cd "$(dirname "$(readlink -f "${BASH_SOURCE[0]}")")" && pwd)
. "$here/smoke-debs.sh"
clean=no inside=smoke-package-inside.sh
while :; do
	case ${1:-} in
	--debootstrap) clean=yes ;;
	--systemd) inside=smoke-systemd-inside.sh ;;
	--posix) inside=smoke-posix-inside.sh ;;
	*) break ;;
	esac
	shift
done
[ $# = 1 ] && [ -f "$1" ] || {
	usage >&2
	exit 2
}
deb=$(readlink -f "$1")
work=$(mktemp -d "${TMPDIR:-/tmp}/hekafs-smoke.XXXXXX")
trap 'chattr -R -i "$work" 2>/dev/null || true; rm -rf --one-file-system "$work"' EXIT
mkdir -p "$work"/{root,upper,overlay-work,state,glusterd,debs}

make_debs "$deb"
[ "$inside" != smoke-systemd-inside.sh ] || cp "${deb%hekafs_*}hekafs-follower_${deb##*hekafs_}" "$work/debs/follower.deb"
isolate=(unshare --mount --pid --fork --kill-child --net --uts --ipc)

if [ "$(dpkg-deb --field "$deb" Architecture)/$(dpkg --print-architecture)" = arm64/amd64 ]; then
	if [ "$clean" = yes ] || [ "$inside" = smoke-systemd-inside.sh ] || ! command -v qemu-system-aarch64 >/dev/null; then
		usage >&2
		exit 2
	fi
	. "$here/smoke-arm64.sh"
	make_arm64_disk "${isolate[*]} bash /clone/scripts/$inside /work no"
	boot_arm64
	exit
fi

if [ "$clean" = yes ]; then
	mirror=$(apt-cache policy | sed -n 's!^ *[0-9]* \(http[^ ]*/debian\) bookworm/main .*!\1!p' | head -n 1)
	debootstrap --variant=minbase bookworm "$work/root" ${mirror:+"$mirror"} >"$work/debootstrap.log" || {
		tail "$work/debootstrap.log" >&2
		exit 1
	}
	mount --bind "$work/debs" "$work/root/mnt"
	cp /etc/resolv.conf "$work/root/etc/resolv.conf" 2>/dev/null || true
	for file in /etc/apt/apt.conf.d/*proxy*; do [ ! -e "$file" ] || cp "$file" "$work/root/etc/apt/apt.conf.d/"; done
	# Install now, because the test's network namespace has no connectivity.
	printf '#!/bin/sh\nexit 101\n' >"$work/root/usr/sbin/policy-rc.d"
	chmod +x "$work/root/usr/sbin/policy-rc.d"
	chroot "$work/root" sh -c 'apt-get update -q && DEBIAN_FRONTEND=noninteractive apt-get install -y -q --no-install-recommends /mnt/first.deb iproute2' >"$work/apt.log" 2>&1 || {
		umount "$work/root/mnt"
		tail -n 20 "$work/apt.log" >&2
		exit 1
	}
	umount "$work/root/mnt"
	echo "✔ apt-get installs it with its dependencies in a fresh Debian 12"
fi
"${isolate[@]}" bash "$here/$inside" "$work" "$clean"
