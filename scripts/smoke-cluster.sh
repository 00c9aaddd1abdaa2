# Boots the hosts h1, h2 and h3 with systemd on an overlay of this machine's root. Sourced by bash in private
# namespaces; needs $here (this directory) and $work. A host sees $work/HOST/debs as /mnt.
# shellcheck shell=bash disable=SC2154

# This machine's proxy is not reachable from the namespaces.
unset https_proxy HTTPS_PROXY

on() { "$work/enter" "$@"; }
must() { # must WHAT HOST SHELL_TEXT
	on "$2" "$3" >"$work/output" 2>&1 || {
		echo "✘ $1: $3" && cat "$work/output"
		[ ! -e "$work/played" ] || cat "$work/played"
		exit 1
	}
	echo "✔ $1"
}
# eventually WHAT HOST SHELL_TEXT: waits for a condition, which must not contain single quotes.
eventually() { must "$1" "$2" "timeout 90 sh -c 'until $3; do sleep 0.2; done' || { cat /mnt/errors; hfs_config status; false; }"; }
healthy='test -e /etc/hekafs/.hekafs/healthy'
# Makes three config servers of hosts that have the package.
create_cluster() {
	must "h1 bootstraps a filesystem" h1 'hfs_config serve --bootstrap && hfs_config init'
	for host in h2 h3; do
		must "h1 probes $host" h1 "gluster peer probe $host"
		must "$host joins and serves" $host "echo $(on h1 hfs_config token 2>/dev/null) | hfs_config join - && hfs_config serve"
	done
	for host in h1 h2 h3; do
		eventually "$host is one of three servers" $host "$healthy"' && [ "$(grep -c . /etc/hekafs/.hekafs/servers)" = 3 ]'
	done
}

mount --make-rprivate /
mount -t proc proc /proc
cat >"$work/enter" <<'SH'
#!/bin/sh
# Replaces ssh for Ansible: [OPTIONS] HOST COMMAND…
while :; do
	case ${1:-} in
	-o) shift 2 ;;
	-*) shift ;;
	*) break ;;
	esac
done
host=$1
shift
exec nsenter --target "$(cat "${0%/*}/$host/system")" --all --root --wd sh -c "$*"
SH
chmod +x "$work/enter"
ip link add hosts type bridge
ip link set hosts up
# Each smoke-host.sh cleans up after its systemd has exited.
trap 'kill -KILL $(cat "$work"/h?/system) 2>/dev/null; wait' EXIT
printf '127.0.0.1 localhost\n10.0.0.1 h1\n10.0.0.2 h2\n10.0.0.3 h3\n' >"$work/hosts"
for i in 1 2 3; do
	mkdir -p "$work/h$i"/{root,upper,overlay-work,state,glusterd,debs}
	unshare --mount --net --uts --ipc bash "$here/smoke-host.sh" "$work/h$i" "h$i" >"$work/h$i/log" 2>&1 &
done
for i in 1 2 3; do
	tries=0
	until [ -s "$work/h$i/system" ]; do
		tries=$((tries + 1))
		[ $tries -lt 600 ] || { echo "✘ h$i does not boot" && cat "$work/h$i/log" && exit 1; }
		sleep 0.1
	done
	ip link add "v$i" type veth peer name eth0 netns "$(cat "$work/h$i/system")"
	ip link set "v$i" master hosts up
	on "h$i" "ip addr add 10.0.0.$i/24 dev eth0 && ip link set eth0 up"
done
