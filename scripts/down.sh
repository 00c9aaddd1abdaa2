# hekafs-up --down: undoes what hekafs-up noted in its record, and says what it keeps. Sourced by hekafs-up.
# shellcheck shell=bash

readonly STOP_LIMIT_S=40

# Directories below a mount point are made immutable while nothing is mounted on them (nobody writes there by accident).
unlock_directory() { [ ! -e "$1" ] || chattr -R -i -- "$1" 2>/dev/null || true; }

end_hekafsd() { # end_hekafsd PID
	# First, or one that has to be killed would get a successor.
	end_process "$(anchor)" 0
	end_process "$(identity "$1")" "$STOP_LIMIT_S" || fail "hekafsd (process $1) does not end, not even with SIGKILL" "See /proc/$1/stack for what it waits for." 1
}

stop_hekafsd() {
	local daemon process path
	wait_for_successor
	daemon=$(hekafsd_pid)
	# Later a package's may have taken over the directories of the one that hekafs-up had started.
	if [ -n "$daemon" ] && { [ -z "$(noted hekafsd)" ] || ! runs_clone "$daemon"; }; then
		fail "hekafsd (process $daemon) was not started by hekafs-up" "End it as it was started, or with: kill $daemon" 6
	fi
	if [ -n "$daemon" ]; then
		end_hekafsd "$daemon"
		say "hekafsd: stopped"
	fi
	# What a hekafsd that was killed leaves.
	[ -n "$(noted hekafsd)" ] || return 0
	end_process "$(anchor)" 0
	our_gluster_processes | while IFS= read -r process; do end_process "$process" 10; done
	for path in $(mounts_below "$mountpoint") $(mounts_below "$run"); do
		umount -- "$path" 2>/dev/null || umount -l -- "$path" || fail "$path can't be unmounted" "See who uses it: fuser -vm $path" 1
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
		end_process "$process" "$STOP_LIMIT_S" || fail "glusterd (process ${process%% *}) does not end" "See /var/log/glusterfs/glusterd.log" 1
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
	done < <(noted directory | sort -r) # What is in another one comes first.
	! under_systemd || systemctl daemon-reload
}

# Number of config servers, as the node's own state file knows them. 0 when it is none itself: every member's file has all servers.
# A failure when nobody can read the file.
known_servers() {
	[ -e "$state/state.json" ] || { say 0 && return; }
	# Where the machine's Node.js was missing or too old, hekafs-up has brought one.
	PATH=$PATH:${node_24%/*} node -e '
		const {brick, set} = JSON.parse(require("node:fs").readFileSync(process.argv[1]));
		console.log(brick === null ? 0 : (set?.servers.length ?? 0));
	' "$state/state.json" 2>/dev/null
}

# Whether another node has ever joined this node's cluster.
keyring_lists_others() { [ "$(grep -o '"node": "[^"]*"' "$state/keyring.json" 2>/dev/null | sort -u | wc -l)" -gt 1 ]; }

refuse_careless_purge() {
	[ -n "$purge" ] && [ -z "$force" ] || return 0
	local servers
	servers=$(known_servers) || fail "can't find out whether other config servers count on this one: node is not in PATH, or $state/state.json is damaged" "With sudo: sudo env PATH=\"\$PATH\" $0 … Or destroy this node's data all the same with --force." 6
	[ "$servers" -le 1 ] || fail "this node is one of $servers config servers" "Let it leave first (hfs_config retire), or destroy its copy all the same with --force." 6
}

# What HekaFS has put into the two directories (docs/FORMATS.md): they may hold other things, too (--log /var/log), and may be mount points
# of the admin's (a disk of their own), which stay.
delete_data() {
	local path ours
	# A name ends in .new while the file is replaced, in .old when an admin has put it aside. The record goes last: as long as it is there,
	# this can be repeated. addresses.json and secret are left over from version 0.2.
	ours=("$log"/{hekafsd,client,brick,self-heal,mark,repair}.log{,.*}
		"$state"/{addresses.json,bricks,brick-clocks.json,copy,hekafsd.pid,hooks,journal.json,keyring.json,node.pem,node-uuid,program,quarantine,retired,secret,state.json}{,.new,.old}
		"$record")
	for path in "${ours[@]}"; do
		[ -z "$(mounts_below "$path")" ] || fail "something is mounted at $path or below it" "Unmount it first." 6
	done
	for path in "${ours[@]}"; do
		unlock_directory "$path"
		rm -rf --one-file-system -- "$path" || fail "$path can't be deleted" "See the messages above." 1
	done
	for path in "$state" "$log"; do
		rmdir -- "$path" 2>/dev/null || true
		say "deleted what HekaFS had in $path"
	done
}

down() {
	is_root || fail "not root" "Run it as root: sudo $0 --down"
	if [ ! -e "$record" ]; then
		say "nothing to undo: $record, in which hekafs-up notes what it did, does not exist"
		[ -z "$purge" ] || [ ! -e "$state" ] || fail "$state was not made by hekafs-up: not deleted" "Delete it yourself if you are sure." 6
		return 0
	fi
	# With another directory than then, this would look for hekafsd in the wrong place, and delete what somebody else has there.
	[ -z "$(noted hekafsd)" ] || noted hekafsd | grep -qxF -- "$run" ||
		fail "hekafs-up has started hekafsd with --run $(noted hekafsd | tail -n 1), not with $run" "Give --down the options that you gave then." 2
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
		# The data outlives --down, and a later --down --purge must know that it is ours to delete.
		note "data"
		say "kept $state (this node's data) and $log; delete them with: $root/hekafs-up --purge ${given[*]}"
	fi
	[ -z "$packages" ] || say "kept the Debian packages: $packages"
	say "kept $root (node_modules, dist)"
}
