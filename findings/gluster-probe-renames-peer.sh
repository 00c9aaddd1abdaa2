#!/bin/bash
# Probing a peer by a further name is the documented way to add a second network to it. GlusterFS 11 also makes that name the
# peer's first one, although the command reports only "already in peer list". Whatever reads `gluster peer status` then
# sees a renamed host, and glusterd stores the new name as the one to connect to.
#
# Version:  GlusterFS 11.1 (bookworm-backports), compared with 10.3 (Debian 12).
# Expected: the peer keeps its name and gains an alias, as in 10.3.
# Seen:     the name that was probed last comes first.
#
# Requires root (namespaces), and the libraries that glusterfs-server depends on. Exits with 0 if the behaviour still
# reproduces.
set -euo pipefail

if [ "${1-}" != inside ]; then
	root=$(mktemp -d)
	trap 'rm -rf "$root"' EXIT
	trap 'exit 1' HUP INT TERM
	# shellcheck source=scripts/other-gluster.sh
	. "$(dirname "$0")/../scripts/other-gluster.sh"
	for suite in bookworm bookworm-backports; do
		fetch_other_gluster "$root/$suite" "$suite" || { cat "$root/$suite/log" && exit 1; }
		for package in "$root/$suite"/*.deb; do dpkg -x "$package" "$root/$suite/root"; done
		# All processes, mounts and interfaces are destroyed with these namespaces.
		timeout -s KILL 120 unshare --mount --net --pid --fork --kill-child --mount-proc bash "$0" inside "$root/$suite" |
			tee -a "$root/output"
	done
	if [ "$(grep '^glusterfs' "$root/output" | xargs)" != 'glusterfs 10.3 lists first glusterfs 11.1 lists second' ]; then
		echo "CHANGED: expected 10.3 to list 'first', and 11.1 'second'."
		exit 1
	fi
	echo "As described: with 11.1, a further name replaces the peer's first name."
	exit
fi

cd "$2"
# GlusterFS loads its translators from under /usr.
mount -t overlay -o "lowerdir=$PWD/root/usr:/usr" overlay /usr
printf '127.0.0.1 localhost\n10.0.0.1 prober\n10.0.0.2 first\n10.0.0.3 second\n' >hosts
mount --bind hosts /etc/hosts
start_glusterd() {
	for directory in /run /var/lib /var/log; do mount -t tmpfs tmpfs "$directory"; done
	mkdir /var/log/glusterfs
	ip link set lo up
	glusterd -f "$PWD/root/etc/glusterfs/glusterd.vol"
}
export -f start_glusterd
start_glusterd
ip netns add peer
ip link add eth0 up type veth peer name eth0 netns peer
ip address add 10.0.0.1/24 dev eth0
for byte in 2 3; do ip -n peer address add "10.0.0.$byte/24" dev eth0; done
ip -n peer link set eth0 up
ip netns exec peer bash -ec start_glusterd

gluster peer probe first
until [[ $(gluster peer status) == *'Peer in Cluster'* ]]; do sleep 0.2; done
gluster peer probe second
echo "$(glusterfs --version | sed -n 1p) lists $(gluster peer status | sed -n 's/^Hostname: //p')"
