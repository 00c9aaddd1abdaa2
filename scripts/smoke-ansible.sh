#!/bin/bash
# smoke-ansible.sh DEB [--grants]: creates a cluster of three hosts with the playbook in examples/ansible, then reruns it,
# deploys a directory, runs a hook, retires a server, removes and rejoins a host, rotates the keys and upgrades. With
# --grants, it sets up one server, a follower and a deployer, from DEB and the package hekafs-follower beside it. The hosts
# boot systemd on an overlay of this machine's root, and Ansible reaches them with nsenter instead of ssh.
set -eu
here=$(cd "$(dirname "$(readlink -f "${BASH_SOURCE[0]}")")" && pwd)

play() { # play WHAT DEB INVENTORY [PLAYBOOK [OPTION]…]: the playbook must exit with $expected, by default 0; its output is in $work/played
	local code=0
	PYTHONDONTWRITEBYTECODE=1 ANSIBLE_NOCOLOR=1 ANSIBLE_HOST_KEY_CHECKING=False ANSIBLE_LOCAL_TEMP=$work/ansible ANSIBLE_SSH_TRANSFER_METHOD=piped \
		timeout --kill-after=10 1200 ansible-playbook -v -i "$work/$3" -e "hekafs_deb=$work/debs/$2" -e "ansible_ssh_executable=$work/enter" \
		-e ansible_python_interpreter=/usr/bin/python3 -e ansible_user=root -e '{"hekafs_settings": {"watchers": off}}' "$here/../examples/ansible/${4:-hekafs.yml}" "${@:5}" >"$work/played" 2>&1 </dev/null || code=$?
	if [ $code != "${expected:-0}" ]; then echo "✘ $1" && cat "$work/played" && exit 1; fi
	if grep 'hekafs1[.]' "$work/played"; then echo "✘ $1: the output contains a token" && exit 1; fi
	echo "✔ $1"
}
unchanged() { # unchanged WHAT: the last run of the playbook must have changed nothing
	if grep -E 'changed=[1-9]' "$work/played"; then echo "✘ $1" && cat "$work/played" && exit 1; fi
	echo "✔ $1"
}
printed() { # printed WHAT COUNT PATTERN: that many lines of the last run's output must match
	if [ "$(grep -cE -- "$3" "$work/played")" != "$2" ]; then echo "✘ $1" && cat "$work/played" && exit 1; fi
	echo "✔ $1"
}
deploy() { # deploy WHAT [OPTION]…: deploys $work/proxy
	play "$1" first.deb three deploy.yml -e "hekafs_deploy_src=$work/proxy hekafs_deploy_dest=/etc/hekafs/proxy" \
		-e 'hekafs_deploy_delete=true hekafs_deploy_wait=true hekafs_deploy_message="new routes"' "${@:2}"
}
servers() { # servers SERVERS OTHERS [REMOVED]: prints an inventory
	printf '[hekafs_servers]\n%s\n[hekafs_others]\n%s\n[hekafs_removed]\n%s\n' "${1// /$'\n'}" "${2// /$'\n'}" "${3:-}"
	printf '[hekafs:children]\nhekafs_servers\nhekafs_others\n'
}

if [ "${1:-}" != --inside ]; then
	[ -f "${1:-}" ] && [[ ${*:2} =~ ^(--grants)?$ ]] || {
		echo "Usage: scripts/smoke-ansible.sh DEB [--grants]" >&2
		exit 2
	}
	work=$(mktemp -d "${TMPDIR:-/tmp}/hekafs-smoke.XXXXXX")
	trap 'chattr -R -f -i "$work" || true; rm -rf --one-file-system "$work"' EXIT
	. "$here/smoke-debs.sh"
	mkdir "$work/debs"
	if [ $# = 1 ]; then make_debs "$1"; else cp "$1" "${1%hekafs_*}hekafs-follower_${1##*hekafs_}" "$work/debs"; fi
	unshare --mount --pid --fork --kill-child --net --uts --ipc bash "$0" --inside "$work" "${2:+$(basename "$1")}"
	exit
fi

work=$2
. "$here/smoke-cluster.sh"

if [ -n "$3" ]; then
	deb=$3
	holders() { # holders GROUP_OF_H2 DIRECTORIES_OF_H2: writes an inventory in which h3 is a deployer
		servers h1 '' >"$work/holders"
		printf '[%s]\nh2\n[hekafs_deployers]\nh3\n[hekafs_servers:vars]\n' "$1" >>"$work/holders"
		echo "hekafs_grants={'h2': {'read': $2}, 'h3': {'deploy': ['web'], 'owners': [{'uid': 33, 'gid': 33}], 'user': 'nobody'}}" >>"$work/holders"
	}
	holders hekafs_followers "['/etc/hekafs/web/']"
	play "a server, a follower and a deployer are set up" "$deb" holders
	must "the follower's package needs no GlusterFS" h2 '! dpkg-query -Wf "\${Depends}" hekafs-follower | grep -Ei "gluster|fuse" && ! command -v hekafsd'
	must "the server has a secret" h1 'mkdir /etc/hekafs/web /etc/hekafs/db && echo secret >/etc/hekafs/db/key'
	must "the deployer applies a release" h3 'mkdir -m 755 /srv/web && echo 1 >/srv/web/release &&
		runuser -u nobody -- hfs_config apply /srv/web web --yes --wait --grant /etc/hekafs-deploy-grant'
	must "the follower has only that release" h2 '[ "$(ls /etc/hekafs) $(stat -c %u /etc/hekafs/web/release)" = "web 33" ] && ls -i /etc/hekafs/web >/tmp/inodes'
	play "the playbook runs again" "$deb" holders
	unchanged "no grant is replaced"
	must "the credential is lost" h2 'rm /etc/hekafs-grant'
	play "the follower gets a new grant" "$deb" holders
	must "it has kept its files" h2 'systemctl is-active hekafs-follower && ls -i /etc/hekafs/web | cmp - /tmp/inodes'
	holders hekafs_followers "['web', 'db']"
	play "the follower gets another directory" "$deb" holders
	eventually "it has both" h2 'cat /etc/hekafs/web/release /etc/hekafs/db/key'
	holders hekafs_removed '[]'
	play "the follower is removed" "$deb" holders
	eventually "it has erased its files, and stays stopped" h2 '[ -z "$(ls /etc/hekafs)" ] && systemctl is-failed hekafs-follower'
	exit
fi

servers 'h1 h2 h3' '' >"$work/three"
servers 'h1 h2' 'h3' >"$work/two"
servers 'h1 h2' '' 'h3' >"$work/removed"
play "three new hosts become a cluster" first.deb three
for host in h1 h2 h3; do must "$host is healthy, and one of three servers" $host 'hfs_config status && [ "$(grep -c . /etc/hekafs/.hekafs/servers)" = 3 ]'; done
must "h1 writes" h1 'echo kept >/etc/hekafs/file'
must "h3 reads it" h3 'grep kept /etc/hekafs/file'
play "the playbook runs again" first.deb three hekafs.yml -e hekafs_healthy_within=600
unchanged "nothing is changed the second time"
mkdir "$work/proxy"
echo new-route >"$work/proxy/routes"
echo new-secret >"$work/proxy/key"
must "an old release exists" h1 'mkdir -m 755 /etc/hekafs/proxy && cd /etc/hekafs/proxy && echo old | tee routes key extra && chmod 644 routes && chmod 600 key'
deploy "a deployment is previewed" --check --diff
printed "one host predicts a change" 1 'changed=1'
printed "the diff shows the public file" 1 '^[+]new-route'
printed "the diff omits the private file" 0 'new-secret'
must "check mode changes nothing" h2 'grep old /etc/hekafs/proxy/routes'
deploy "the directory is deployed" --diff
printed "one host reports a change" 1 'changed=1'
must "h2 has the new release and its message" h2 'cd /etc/hekafs/proxy && grep new routes && grep new key && [ ! -e extra ] && hfs_config log | grep "new routes"'
must "a status file is added" h1 'echo 1 >/etc/hekafs/proxy/proxy.pid'
chmod 755 "$work/proxy/routes"
chmod 644 "$work/proxy/key"
deploy "the deployment runs again" -e '{"hekafs_deploy_exclude": ["*.tmp", "*.pid"], "hekafs_deploy_no_executability": true}'
unchanged "the status file and the executable bit are left alone"
expected=2 deploy "too many removals are refused" -e hekafs_deploy_max_delete=0
printed "the error names the limit" 1 '^fatal.*--max-delete is 0'
deploy "the modes are deployed" -e 'hekafs_deploy_perms=true hekafs_deploy_widen=true'
must "h2 has the wider mode" h2 '[ "$(stat -c %a /etc/hekafs/proxy/key)" = 644 ]'
deploy "removals in the root are previewed" --check -e 'hekafs_deploy_dest=/etc/hekafs hekafs_deploy_no_preserve_root=true'
must "h2 has a hook that is slow on a bad release" h2 'mkdir -p /etc/hekafs.d/hooks.d && cd /etc/hekafs.d/hooks.d &&
	printf "#!/bin/sh\n# hekafs-paths: proxy/*\n! grep bad /etc/hekafs/proxy/routes || sleep 30\n" >.slow && chmod 755 .slow && mv .slow slow &&
	timeout 60 sh -c "until hfs_config plugins | grep -E \"^slow +ready +1\"; do sleep 0.2; done"'
play "the hook runs again on all nodes" first.deb three run-hook.yml -e hekafs_hook=slow
play "the hook runs again on h2" first.deb three run-hook.yml -e 'hekafs_hook=slow hekafs_hook_node=h2 hekafs_hook_force=true hekafs_hook_timeout=2m'
must "h2 has run it once for each" h2 'hfs_config plugins | grep -E "^slow +ready +3 "'
expected=2 play "a node without the hook is an error" first.deb three run-hook.yml -e 'hekafs_hook=slow hekafs_hook_node=h3'
printed "the error names the hook" 1 '^fatal.*the hook slow has not run'
echo bad-route >"$work/proxy/routes"
expected=2 deploy "a bad release times out" -e hekafs_deploy_timeout=3s
printed "the error names the rollback" 1 '^fatal.*the change was rolled back'
unchanged "a rollback counts as no change"
must "h2 has the previous release" h2 'grep new-route /etc/hekafs/proxy/routes'
expected=2 deploy "a bad release is kept on request" -e 'hekafs_deploy_rollback_on_failure=false hekafs_deploy_timeout=1s'
must "h2 has the bad release" h2 'grep bad-route /etc/hekafs/proxy/routes && rm /etc/hekafs.d/hooks.d/slow'
play "h3 is retired" first.deb two
must "two servers are left" h3 'hfs_config status && [ "$(grep -c . /etc/hekafs/.hekafs/servers)" = 2 ]'
play "h3 is removed" first.deb removed
must "the key of h3 is revoked" h1 'hfs_config members | grep -E "^h3 +- +removed"'
must "h3 reports its removal" h3 'timeout 60 sh -c "until grep not-joined /etc/hekafs/.hekafs/reason; do sleep 0.2; done"'
play "the removal runs again" first.deb removed
unchanged "nothing is removed twice"
play "h3 joins and becomes a server again" first.deb three
must "there are three servers" h1 'hfs_config status && [ "$(grep -c . /etc/hekafs/.hekafs/servers)" = 3 ]'
for host in h1 h2 h3; do must "the journal of $host has Ansible's commands and no token" $host 'journalctl >/tmp/journal && grep -q "ansible.*command" /tmp/journal && ! grep "hekafs1[.]" /tmp/journal'; done
must "the fingerprints are saved" h1 'hfs_config members --json | grep -oE "[0-9a-f]{64}" >/tmp/fingerprints'
play "all keys are rotated" first.deb three rotate-keys.yml
must "three nodes are up, each with a new key" h1 '[ "$(hfs_config members | grep -c " up ")" = 3 ] && ! hfs_config members --json | grep -Ff /tmp/fingerprints'
play "the next version is installed, one host after the other" second.deb three
for host in h1 h2 h3; do must "$host runs the new version" $host 'hfs_config status --json | grep -qE "\"version\": ?\"[^\"]*[+]next\"" && grep kept /etc/hekafs/file'; done
