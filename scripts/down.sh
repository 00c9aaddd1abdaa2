# hekafs-up --down: undoes the actions that hekafs-up recorded, and reports what it keeps. Sourced by hekafs-up.
# shellcheck shell=bash

readonly STOP_LIMIT_S=40

# Mount point directories are immutable, to prevent accidental writes while nothing is mounted.
unlock_directory() { [ ! -e "$1" ] || chattr -R -i -- "$1" 2>/dev/null || true; }

end_hekafsd() { # end_hekafsd PID
	# Kill the state holder first, or it would restart a hekafsd that needs SIGKILL.
	end_process "$(state_holder)" 0
	end_process "$(identity "$1")" "$STOP_LIMIT_S" || fail "hekafsd (process $1) did not exit, even after SIGKILL" "See /proc/$1/stack for where it is blocked." 1
}

stop_hekafsd() {
	local daemon process path
	wait_for_successor
	daemon=$(hekafsd_pid)
	# A packaged hekafsd may since have taken over the directories of the one that hekafs-up started.
	if [ -n "$daemon" ] && { [ -z "$(noted hekafsd)" ] || ! runs_clone "$daemon"; }; then
		fail "hekafsd (process $daemon) was not started by hekafs-up" "Stop it the way it was started, or with: kill $daemon" 6
	fi
	if [ -n "$daemon" ]; then
		end_hekafsd "$daemon"
		say "hekafsd: stopped"
	fi
	# Clean up after a hekafsd that was killed.
	[ -n "$(noted hekafsd)" ] || return 0
	end_process "$(state_holder)" 0
	our_gluster_processes | while IFS= read -r process; do end_process "$process" 10; done
	for path in $(mounts_below "$mountpoint") $(mounts_below "$run"); do
		umount -- "$path" 2>/dev/null || umount -l -- "$path" || fail "cannot unmount $path" "List the processes that use it: fuser -vm $path" 1
	done
	chattr -i -- "$mountpoint" 2>/dev/null || true
	unlock_directory "$run"
	rm -rf --one-file-system -- "$run" "$program"
}

stop_glusterd() {
	local process
	process=$(noted glusterd | tail -n 1)
	[ -n "$process" ] || return 0
	if [ "$process" = systemd ]; then
		systemctl stop glusterd
	else
		runs "$process" || return 0
		end_process "$process" "$STOP_LIMIT_S" || fail "glusterd (process ${process%% *}) did not exit" "See /var/log/glusterfs/glusterd.log" 1
	fi
	say "glusterd: stopped"
}

remove_links_and_directories() {
	local path
	[ -z "$(noted link | grep etckeeper)" ] || "$root/packaging/etckeeper-ignore" --remove
	while IFS= read -r path; do
		case $(readlink -- "$path") in "$root"/*) rm -f -- "$path" && say "removed $path" ;; esac
	done < <(noted link)
	while IFS= read -r path; do
		[ -d "$path" ] || continue
		unlock_directory "$path"
		rmdir -- "$path" 2>/dev/null && say "removed $path" || say "kept $path: it is not empty"
	done < <(noted directory | sort -r) # Subdirectories first.
	! under_systemd || systemctl daemon-reload
}

# Prints the number of config servers according to the state file, or 0 if this node is not one of them. Fails if the
# file cannot be read.
known_servers() {
	[ -e "$state/state.json" ] || { say 0 && return; }
	# If the machine's Node.js was missing or too old, hekafs-up has installed the pinned one.
	PATH=$PATH:${pinned_node%/*} node -e '
		const {brick, set} = JSON.parse(require("node:fs").readFileSync(process.argv[1]));
		console.log(brick === null ? 0 : (set?.servers.length ?? 0));
	' "$state/state.json" 2>/dev/null
}

# Whether another node has ever joined this node's cluster.
keyring_lists_others() { [ "$(grep -o '"node": "[^"]*"' "$state/keyring.json" 2>/dev/null | sort -u | wc -l)" -gt 1 ]; }

refuse_careless_purge() {
	[ -n "$purge" ] && [ -z "$force" ] || return 0
	local servers
	servers=$(known_servers) || fail "cannot determine whether other config servers depend on this one: node is not in PATH, or $state/state.json is damaged" "With sudo: sudo env PATH=\"\$PATH\" $0 … Or use --force to destroy this node's data anyway." 6
	[ "$servers" -le 1 ] || fail "this node is one of $servers config servers" "Retire it first (hfs_config retire), or use --force to destroy its brick anyway." 6
}

# Deletes only HekaFS' own files (docs/reference/FORMATS.md). The state and log directories may contain other files (--log
# /var/log) or be mount points, which must stay.
delete_data() {
	local path ours
	# .new and .next are temporary files, and .old is one that an admin has renamed. The record goes last, so that an
	# interrupted run can be repeated. addresses.json and secret are left over from version 0.2.
	ours=("$log"/{hekafsd,client,brick,self-heal,mark,repair}.log{,.*}
		"$state"/{addresses.json,bricks,brick-clocks.json,copy,copy.pending,copy.seen,disk-probe,grants.json,hekafsd.pid,history-unwritten,hooks,journal.json,keyring.json,last-backup,machine.json,peer-names.json,peer-validators.json,node.pem,node-uuid,program,quarantine,recovery,reset-identity,retired,roster.json,scrub.json,secret,seed,state.json,tokens.json}{,.new,.next,.old}
		"$record")
	for path in "${ours[@]}"; do
		[ -z "$(mounts_below "$path")" ] || fail "something is mounted at $path or below it" "Unmount it first." 6
	done
	for path in "${ours[@]}"; do
		unlock_directory "$path"
		rm -rf --one-file-system -- "$path" || fail "cannot delete $path" "See the messages above." 1
	done
	for path in "$state" "$log"; do
		rmdir -- "$path" 2>/dev/null || true
		say "deleted the HekaFS files in $path"
	done
}

down() {
	is_root || fail "not root" "Run it as root: sudo $0 --down"
	[ ! -e /run/hekafs-demo ] || say "kept the demo; remove it with: sudo $0 --demo --down"
	if [ ! -e "$record" ]; then
		say "nothing to undo: the record of hekafs-up ($record) does not exist"
		[ -z "$purge" ] || [ ! -e "$state" ] || fail "$state was not created by hekafs-up and was not deleted" "Delete it yourself if you are sure." 6
		return 0
	fi
	# With a different run directory this would miss hekafsd and delete unrelated files.
	[ -z "$(noted hekafsd)" ] || noted hekafsd | grep -qxF -- "$run" ||
		fail "hekafs-up started hekafsd with --run $(noted hekafsd | tail -n 1), not with $run" "Run --down with the same options." 2
	refuse_careless_purge
	stop_hekafsd
	stop_glusterd
	remove_links_and_directories
	local packages
	packages=$(noted packages | tr '\n' ' ')
	if [ -n "$purge" ]; then
		local has_peers=
		keyring_lists_others && has_peers=yes
		delete_data
		[ -z "$has_peers" ] || say "The cluster may still trust the deleted key. To revoke it, run on another member: hfs_config remove $(uname -n)"
	else
		rm -f -- "$record"
		# The data outlives --down, and a later --down --purge must know that it may delete it.
		note "data"
		say "kept $state (this node's data) and $log; delete them with: $root/hekafs-up --purge ${given[*]}"
	fi
	[ -z "$packages" ] || say "kept the Debian packages: $packages"
	say "kept $root (node_modules, dist)"
}
