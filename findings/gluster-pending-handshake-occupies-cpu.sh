#!/bin/bash
# A new mount connects to a brick whose process is stopped, so that the kernel accepts the connection and no reply
# follows. Without TLS, the client sleeps while it waits. With TLS, its event threads poll the socket in a busy loop until
# the handshake completes. Nothing uses the mount, and it works normally once the brick continues.
#
# Version:  GlusterFS 10.3 (Debian 12).
# Expected: a client that waits for a server uses no CPU time.
# Seen:     "TLS off: idle while waiting, idle when connected; TLS on: busy while waiting, idle when connected", where
#           busy is more than half a CPU and idle is less than a tenth.
#
# Requires root (namespaces, FUSE), openssl and an otherwise idle CPU. Exits with 0 if the behaviour still reproduces.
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
mkdir /run/gluster
openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=node -keyout key.pem -out certificate.pem 2>/dev/null

# Retries a command until it succeeds, for at most 30 s.
await() {
	local end=$((SECONDS + 30))
	until "$@" 2>/dev/null; do
		if [ $SECONDS -ge $end ]; then
			echo "Not as described: not within 30 s: $*" >&2
			exit 1
		fi
		sleep 0.02
	done
}
has_socket() { [ -n "$(ss -Htn state "$1" "sport = :$2")" ]; }
# Prints the user and system time of a process, in clock ticks (proc_pid_stat(5)).
read_ticks() { awk '{print $14 + $15}' "/proc/$1/stat"; }
# Observes a process for two seconds.
describe_load() {
	local before percent
	before=$(read_ticks "$1")
	sleep 2
	percent=$((($(read_ticks "$1") - before) * 50 / $(getconf CLK_TCK)))
	echo "$percent% of a CPU" >&2
	if [ $percent -gt 50 ]; then echo busy; elif [ $percent -lt 10 ]; then echo idle; else echo "$percent%"; fi
}

observe() { # observe on|off PORT
	local transport waiting
	mkdir "brick-$1" "mount-$1"
	transport=$(printf '    option %s\n' 'transport-type tcp' "transport.socket.ssl-enabled $1" \
		"transport.socket.ssl-private-key $PWD/key.pem" transport.socket.ssl-{own-cert,ca-list}" $PWD/certificate.pem")
	cat >"brick-$1.vol" <<END
volume brick
    type storage/posix
    option directory $PWD/brick-$1
end-volume
volume server
    type protocol/server
$transport
    option transport.socket.listen-port $2
    option auth.addr.brick.allow 127.0.0.1
    option auth.login.brick.ssl-allow node
    subvolumes brick
end-volume
END
	cat >"client-$1.vol" <<END
volume client
    type protocol/client
$transport
    option remote-host 127.0.0.1
    option remote-port $2
    option remote-subvolume brick
end-volume
END
	glusterfsd -f "brick-$1.vol" -p "$PWD/brick-$1.pid" -l "$PWD/brick.log"
	await has_socket listening "$2"
	kill -STOP "$(cat "brick-$1.pid")"
	glusterfs --no-daemon -f "client-$1.vol" -l "$PWD/mount.log" "mount-$1" >/dev/null &
	await has_socket established "$2"
	waiting=$(describe_load $!)
	kill -CONT "$(cat "brick-$1.pid")"
	await touch "mount-$1/file"
	await test -e "brick-$1/file"
	echo "TLS $1: $waiting while waiting, $(describe_load $!) when connected"
}

seen="$(observe off 24101); $(observe on 24102)"
glusterfsd --version | head -n 1
echo "$seen"
if [ "$seen" != 'TLS off: idle while waiting, idle when connected; TLS on: busy while waiting, idle when connected' ]; then
	echo 'CHANGED: the load of the client is not as described.'
	exit 1
fi
echo 'As described: a pending TLS handshake occupies a CPU.'
