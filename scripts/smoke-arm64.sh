# Builds and boots an emulated arm64 machine with Debian 12 and no network. Sourced by smoke-package.sh; needs $here
# (this directory) and $work.
# shellcheck shell=bash disable=SC2154
. "$here/private-apt.sh"
guest=$work/guest

# Downloads the dependencies of the package and of the checks. The cloud kernel mounts ext4 on NVMe without an initrd.
download_arm64_packages() (
	open_private_apt "$work/apt" bookworm -o APT::Architecture=arm64 -o APT::Architectures=arm64 -o "Dir::State::extended_states=$work/apt/states" &&
		apt-get "${apt_options[@]}" install -y --download-only --no-install-recommends "$work/debs/first.deb" \
			'?essential' e2fsprogs git iproute2 kmod mawk mount procps python3 usr-is-merged &&
		cd "$work/apt/cache/archives" &&
		apt-get "${apt_options[@]}" download "$(apt-cache "${apt_options[@]}" depends linux-image-cloud-arm64 | sed -n 's/^ *Depends: //p')"
)

# Unpacks the packages and registers them with dpkg. Their maintainer scripts would take long under emulation, so the
# few necessary effects are reproduced here.
unpack_arm64_packages() {
	local name package
	mkdir -p "$guest"/{usr/{bin,sbin,lib},var/lib/dpkg/info,mnt}
	for name in bin sbin lib; do ln -s "usr/$name" "$guest/$name"; done
	for package in "$work"/apt/cache/archives/*.deb; do
		dpkg-deb --fsys-tarfile "$package" | tar -x -C "$guest" --keep-directory-symlink --exclude=./usr/share/{doc,locale,man}
		printf '%s\nStatus: install ok installed\n\n' "$(dpkg-deb --field "$package")" >>"$guest/var/lib/dpkg/status"
		name=${package##*/}
		: >"$guest/var/lib/dpkg/info/${name%%_*}.list"
	done
	for name in passwd group; do cp "$guest/usr/share/base-passwd/$name.master" "$guest/etc/$name"; done
	ln -s mawk "$guest/usr/bin/awk"
	rm -rf "$guest/var/run" && ln -s ../run "$guest/var/run"
	depmod -b "$guest" "$(ls "$guest/lib/modules")"
}

# make_arm64_disk SHELL_TEXT: creates a disk that runs the text at boot, with $work as /work and the scripts in /clone.
make_arm64_disk() {
	download_arm64_packages >"$work/apt.log" 2>&1 || {
		echo "✘ cannot download Debian's arm64 packages" && tail -n 20 "$work/apt.log"
		exit 1
	}
	unpack_arm64_packages
	mkdir "$guest"/{work,clone}
	mv "$work"/{root,upper,overlay-work,state,glusterd,debs} "$guest/work"
	(cd "$here/.." && cp -R --parents scripts native-tests/support/{clients/posix-answers,daemon/automount}.py "$guest/clone")
	cat >"$guest/init" <<INIT
#!/bin/sh
export PATH=/usr/sbin:/usr/bin
mount -t proc proc /proc && mount -t sysfs sysfs /sys && mount -t devtmpfs dev /dev && modprobe -a fs-autofs fuse overlay &&
	stty -onlcr && echo "✔ \$(uname -srm) has booted" && $1 && echo "✔ all checks have passed"
echo o >/proc/sysrq-trigger
sleep 60
INIT
	chmod +x "$guest/init"
	mke2fs -q -t ext4 -d "$guest" "$work/disk" 4G >/dev/null
}

# Boots the disk and prints its console. Fails unless its command has succeeded. With -icount, a busy guest's clock
# advances by 1 ns per instruction, so its timeouts do not depend on the speed of the emulation.
boot_arm64() {
	nice -n 10 qemu-system-aarch64 -machine virt -cpu cortex-a72 -m 1536 -icount shift=0 -nodefaults -display none -serial stdio -no-reboot \
		-drive "file=$work/disk,format=raw,if=none,id=disk,cache=unsafe" -device nvme,drive=disk,serial=disk -kernel "$guest"/boot/vmlinuz-* \
		-append 'root=/dev/nvme0n1 rootwait rw init=/init console=ttyAMA0 loglevel=1 panic=-1 mitigations=off cryptomgr.notests' </dev/null | tee "$work/console"
	grep -q '^✔ all checks have passed' "$work/console"
}
