#!/bin/bash
# smoke-rollout.sh DEB: deploys good and bad releases of HAProxy and of a firewall to three config servers under systemd,
# with default options and the plugins of the guide. Meanwhile a client sends requests, and fails over like a load balancer.
set -eu
here=$(cd "$(dirname "$(readlink -f "${BASH_SOURCE[0]}")")" && pwd)

if [ "${1:-}" != --inside ]; then
	[ $# = 1 ] && [ -f "$1" ] || {
		echo "Usage: scripts/smoke-rollout.sh DEB" >&2
		exit 2
	}
	work=$(mktemp -d "${TMPDIR:-/tmp}/hekafs-smoke.XXXXXX")
	trap 'chattr -R -f -i "$work" || true; rm -rf --one-file-system "$work"' EXIT
	cp "$1" "$work/hekafs.deb"
	unshare --mount --pid --fork --kill-child --net --uts --ipc bash "$0" --inside "$work"
	exit
fi

work=$2
. "$here/smoke-cluster.sh"
ip addr add 10.0.0.254/24 dev hosts
examples=/usr/share/doc/hekafs/examples/hekafs.d

# exits WHAT CODE HOST SHELL_TEXT: checks the exit code, and shows the output, which stays in $work/output.
exits() {
	must "$1" "$3" "$4; [ \$? = $2 ] || { hfs_config status; journalctl -n 40 -u hekafsd -u haproxy --no-pager; false; }"
	sed 's/^/    /' "$work/output"
}
# printed COUNT PATTERN: checks the number of matching lines in the last output.
printed() { [ "$(grep -cE "$2" "$work/output")" = "$1" ] || { echo "✘ not $1 times: $2" && exit 1; }; }
# The body of a response from each host.
fetch() { for i in 1 2 3; do curl -s --noproxy '*' --max-time 10 "http://10.0.0.$i/" || printf -; done; }
serves() { [ "$(fetch)" = "$1" ] || { echo "✘ the hosts serve $(fetch) instead of $1" && exit 1; }; }
# proxy RELEASE [LINE] and firewall POLICY [RULES] write a release for h1.
mkdir "$work"/h1/debs/{haproxy,firewall}
proxy() {
	printf '%s\n' defaults ' mode http' ' timeout client 9s' ' maxconn 100' 'frontend site' ' bind :80' \
		" http-request return status 200 content-type text/plain string $1" "${2:-}" >"$work/h1/debs/haproxy/site.cfg"
}
firewall() {
	printf 'flush ruleset\ntable inet filter {\n chain input {\n type filter hook input priority 0; policy %s;\n iif lo accept\n%s\n}\n}\n' \
		"$1" "${2:-}" >"$work/h1/debs/firewall/nftables.conf"
}
apply_proxy='hfs_config apply /mnt/haproxy haproxy --yes' apply_firewall='hfs_config apply /mnt/firewall firewall --yes'
undo() { exits "the release is undone" 0 h1 "hfs_config undo $1 --yes"; }
get_id() { sed -n 's/.*run: hfs_config undo //p' "$work/output"; }
wait_until_healthy() {
	for host in h1 h2 h3; do eventually "$host is healthy" $host "$healthy && hfs_config status --ok-to-stop >/dev/null"; done
}

sed -n '/^## Validators of a directory/,/^```$/p' "$here/../docs/guides/PLUGINS.md" | sed '1,/^```sh/d; $d' >"$work/validator"
for host in h1 h2 h3; do
	ln "$work"/{hekafs.deb,validator} "$work/$host/debs"
	eventually "$host has booted" $host 'systemctl is-active -q basic.target'
	must "$host installs the package and the plugins" $host "dpkg --force-unsafe-io -i /mnt/hekafs.deb &&
		echo CONFIG=/etc/hekafs/haproxy >/etc/default/haproxy &&
		install /mnt/validator /etc/hekafs.d/haproxy && install -D -t /etc/hekafs.d/hooks.d $examples/hooks.d/haproxy $examples/hooks.d/nftables"
done
create_cluster

proxy 1 && firewall accept
exits "the first release starts HAProxy" 0 h1 "$apply_proxy"
serves 111
exits "a hook loads firewall rules" 0 h1 "$apply_firewall"
must "the rules are in effect" h3 'nft list table inet filter'
request() {
	for i in $(shuf -e 1 2 3); do curl -sf --noproxy '*' --max-time 3 "http://10.0.0.$i/" && return; done
	printf failed
}
for _ in $(seq 10000); do
	[ ! -e "$work/stop" ] && kill -0 "$(cat "$work/h1/system")" || break
	request && echo && sleep 0.1
done >"$work/responses" &

proxy 2
exits "a good release succeeds" 0 h1 "$apply_proxy"
printed 3 'haproxy: ok$'
serves 222

proxy 3 ' nonsense'
exits "the validator rejects an invalid release" 6 h1 "$apply_proxy"
proxy 4 ' bind 10.0.0.99:81'
exits "a valid release that HAProxy cannot load fails" 1 h1 "$apply_proxy --no-rollback"
printed 1 'haproxy: failed' && printed 2 'haproxy: not run'
id=$(get_id)
exits "status shows the stopped rollout" 3 h1 'hfs_config status'
printed 1 '^haproxy .* (failed on|starting) ' && printed 2 '^haproxy .* waiting for '
must "doctor reports the failure" h1 'hfs_config doctor --json | grep hook-failed'
exits "no node may be stopped" 6 h1 'hfs_config status --ok-to-stop'
undo "$id"
serves 222

firewall drop
exits "a release that cuts off its node fails" 1 h1 "$apply_firewall --no-rollback"
printed 1 'nftables: failed' && printed 2 'nftables: not run'
id=$(get_id) lost=$(sed -n 's/: nftables: failed.*//p' "$work/output")
exits "the other nodes keep their quorum" 0 h1 'touch /etc/hekafs/written'
exits "a retry does not reach the next node" 1 h1 "$apply_firewall"
undo "$id"
must "the admin opens the firewall of $lost" "$lost" 'nft flush ruleset'
wait_until_healthy
must "$lost has loaded the former rules" "$lost" 'nft list ruleset | grep "policy accept"'

firewall drop ' ct state established accept'
exits "a release that admits only established connections is rolled back" 1 h1 "$apply_firewall"
printed 1 'nftables: failed' && printed 1 'the change was rolled back$'
wait_until_healthy
for host in h1 h2 h3; do must "$host has the former rules" $host 'nft list ruleset | grep "policy accept"'; done

proxy 5
exits "the next good release succeeds" 0 h1 "$apply_proxy"
serves 555
wait_until_healthy
touch "$work/stop"
wait $!
grep -qx 5 "$work/responses" && ! grep -qvx '[125]' "$work/responses" || {
	echo "✘ responses:" && sort "$work/responses" | uniq -c && exit 1
}
echo "✔ none of $(wc -l <"$work/responses") requests has failed"
