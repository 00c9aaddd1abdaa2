# What hekafs-up asks of processes and mounts, its record of what it did, and the copy of the programs that it starts. Sourced by bash;
# needs $root (the clone), $program, $run, $state, $mountpoint, $record, and fail of install.sh.
# shellcheck shell=bash

# Writes down one thing that --down must undo, before anything else happens.
note() { grep -qxF -- "$1" "$record" 2>/dev/null || printf '%s\n' "$1" >>"$record"; }
# The values that were noted under a name, one a line.
noted() { sed -n "s|^$1 ||p" "$record" 2>/dev/null; }

# wait_for SECONDS COMMAND...: until the command succeeds; 1 when it did not in time.
wait_for() {
	local end=$((SECONDS + $1))
	shift
	until "$@"; do
		[ "$SECONDS" -lt "$end" ] || return 1
		sleep 0.1
	done
}

under_systemd() { [ "$(cat /proc/1/comm 2>/dev/null)" = systemd ] && command -v systemctl >/dev/null; }
glusterd_answers() { timeout --kill-after=1 5 gluster --mode=script pool list >/dev/null 2>&1; }

# A process with another root directory belongs to a container or chroot that shares our process ids, whatever its command line says.
is_ours() { [ "/proc/$1/root/." -ef / ]; }

# "PID START" of a process of ours: the start time (field 22 of /proc/PID/stat, in clock ticks) tells it from a later one with its number.
identity() {
	[ -n "${1:-}" ] && is_ours "$1" || return 1
	local stat
	stat=$(cat "/proc/$1/stat" 2>/dev/null) || return 1
	# The second field is the program's name in parentheses and may hold spaces.
	printf '%s %s\n' "$1" "$(awk '{print $20}' <<<"${stat##*) }")"
}
runs() { [ -n "$1" ] && [ "$(identity "${1%% *}")" = "$1" ]; }
ended() { ! runs "$1"; }

# end_process IDENTITY SECONDS: SIGTERM, and SIGKILL when it has not ended in time.
end_process() {
	runs "$1" || return 0
	kill -TERM "${1%% *}"
	wait_for "$2" ended "$1" && return 0
	kill -KILL "${1%% *}"
	wait_for 10 ended "$1"
}

# The hekafsd of this run directory, empty when there is none.
hekafsd_pid() {
	local pid
	pid=$(cat "$run/hekafsd.pid" 2>/dev/null) || return 0
	[[ $pid =~ ^[0-9]+$ ]] && is_ours "$pid" && tr '\0' ' ' 2>/dev/null <"/proc/$pid/cmdline" | grep -q hekafsd && printf '%s\n' "$pid"
	return 0
}

# "PID START" of the process that keeps the mount for the next hekafsd (ADR-0081); empty when there is none.
anchor() {
	local pid
	pid=$(sed -nE 's/.*"anchor":\{"pid":([0-9]+),.*/\1/p' "$run/anchor.json" 2>/dev/null)
	[ "$(cat "/proc/${pid:-0}/comm" 2>/dev/null)" != hekafsd-anchor ] || identity "$pid" || true
}

# After a hekafsd was killed the next one starts by itself: it must not come in the midst of what follows.
nobody_is_due() { [ -n "$(hekafsd_pid)" ] || [ -z "$(anchor)" ]; }
wait_for_successor() { wait_for 10 nobody_is_due || true; }

# The one module that is not in dist/bin is koffi, with its native part (4 MB).
copy_program() {
	rm -rf -- "$program"
	mkdir -p "$program"/{dist,node_modules} && cp -R "$root/dist/bin" "$program/dist" && cp "$root/package.json" "$program" &&
		cp -R "$root"/node_modules/{koffi,@koromix} "$program/node_modules" ||
		fail "the programs can't be copied to $program" "See the messages above." 1
}

# Whether it is this clone's, and nobody else starts it again: a package's or a service's hekafsd is not ours to end.
runs_clone() { # runs_clone PID
	local own
	own=$(realpath -m -- "$(tr '\0' '\n' <"/proc/$1/cmdline" | sed -n 2p)")
	case $own in "$root"/* | "$(realpath -m -- "$program")"/*) ;; *) return 1 ;; esac
	! under_systemd || [ "$(systemctl show --property MainPID --value hekafsd.service)" != "$1" ]
}

# A path as hekafsd and the table of mounts have it: without links, but for its last part, which may be a mount that hangs.
real_path() {
	local path parent
	path=$(realpath -ms -- "$1")
	parent=$(realpath -m -- "${path%/*}/")
	printf '%s\n' "${parent%/}/${path##*/}"
}

# Whether hekafsd may have a directory for itself: it had it before, or the directory is empty but for a disk that is meant for the bricks.
may_take() {
	[ -e "$1/hekafsd.pid" ] || [ -e "$1/hekafs-up.done" ] || [ -e "$1/state.json" ] ||
		[ -z "$(find "$1/" -mindepth 1 -name lost+found -prune -o ! -name bricks -print -quit 2>/dev/null)" ]
}

# Mount points at a directory or below it, deepest first.
mounts_below() { awk -v top="$1" '$5 == top || index($5, top "/") == 1 {print $5}' /proc/self/mountinfo | sort -r; }
overlay_mounted() { awk -v top="$mountpoint" '$5 == top {for (i = 7; $i != "-"; i++); if ($(i + 1) == "fuse.hekafs") found = 1} END {exit !found}' /proc/self/mountinfo; }

# GlusterFS processes whose command line names a directory of ours, in our pid namespace: "PID START" a line.
our_gluster_processes() {
	local directory pid
	for directory in /proc/[0-9]*; do
		pid=${directory#/proc/}
		case $(cat "$directory/comm" 2>/dev/null) in gluster*) ;; *) continue ;; esac
		[ "$(readlink "$directory/ns/pid")" = "$(readlink /proc/self/ns/pid)" ] || continue
		tr '\0' '\n' <"$directory/cmdline" 2>/dev/null | grep -qF -e "$run/" -e "$state/" && identity "$pid"
	done
	return 0
}
