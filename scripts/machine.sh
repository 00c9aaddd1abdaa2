# Helpers of hekafs-up for processes, mounts, its undo record and its copy of the programs. Sourced by bash; needs
# $root (the clone), $program, $run, $state, $mountpoint, $record, and fail from install.sh.
# shellcheck shell=bash

# Records one action that --down must undo.
note() { grep -qxF -- "$1" "$record" 2>/dev/null || printf '%s\n' "$1" >>"$record"; }
# Prints the values recorded under a name, one per line.
noted() { sed -n "s|^$1 ||p" "$record" 2>/dev/null; }

# wait_for SECONDS COMMAND...: retries until the command succeeds; returns 1 on timeout.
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

# A process with a different root directory belongs to a container or chroot in the same PID namespace, whatever its
# command line.
is_ours() { [ "/proc/$1/root/." -ef / ]; }

# Prints "PID START" for a process. The start time (field 22 of /proc/PID/stat, in clock ticks) guards against PID
# reuse.
identity() {
	[ -n "${1:-}" ] && is_ours "$1" || return 1
	local stat
	stat=$(cat "/proc/$1/stat" 2>/dev/null) || return 1
	# The second field is the command name in parentheses and may contain spaces.
	printf '%s %s\n' "$1" "$(awk '{print $20}' <<<"${stat##*) }")"
}
runs() { [ -n "$1" ] && [ "$(identity "${1%% *}")" = "$1" ]; }
ended() { ! runs "$1"; }

# end_process IDENTITY SECONDS: sends SIGTERM, then SIGKILL after the timeout.
end_process() {
	runs "$1" || return 0
	kill -TERM "${1%% *}"
	wait_for "$2" ended "$1" && return 0
	kill -KILL "${1%% *}"
	wait_for 10 ended "$1"
}

# Prints the PID of this run directory's hekafsd, if there is one.
hekafsd_pid() {
	local pid
	pid=$(cat "$run/hekafsd.pid" 2>/dev/null) || return 0
	[[ $pid =~ ^[0-9]+$ ]] && is_ours "$pid" && tr '\0' ' ' 2>/dev/null <"/proc/$pid/cmdline" | grep -q hekafsd && printf '%s\n' "$pid"
	return 0
}

# Prints "PID START" of the state holder, which keeps the mount alive for the next hekafsd (ADR-0080), if there is
# one.
state_holder() {
	local pid
	pid=$(sed -nE 's/.*"anchor":\{"pid":([0-9]+),.*/\1/p' "$run/anchor.json" 2>/dev/null)
	! grep -qsx hekafsd-holder "/proc/${pid:-0}/comm" || identity "$pid" || true
}

# A killed hekafsd is restarted automatically. Wait for that, so that it does not race with the following steps.
no_restart_pending() { [ -n "$(hekafsd_pid)" ] || [ -z "$(state_holder)" ]; }
wait_for_successor() { wait_for 10 no_restart_pending || true; }

# koffi, with its native addon (4 MB), is the only module that is not bundled into dist/bin.
copy_program() {
	rm -rf -- "$program"
	mkdir -p "$program"/{dist,node_modules} && cp -R "$root/dist/bin" "$program/dist" && cp "$root/package.json" "$program" &&
		cp -R "$root"/node_modules/{koffi,@koromix} "$program/node_modules" ||
		fail "cannot copy the programs to $program" "See the messages above." 1
}

# Succeeds if the process runs this clone's hekafsd and is not managed by systemd. Any other hekafsd must not be
# stopped.
runs_clone() { # runs_clone PID
	local own
	own=$(realpath -m -- "$(tr '\0' '\n' <"/proc/$1/cmdline" | grep -vx -e --disable-sigusr1 | sed -n 2p)")
	case $own in "$root"/* | "$(realpath -m -- "$program")"/*) ;; *) return 1 ;; esac
	! under_systemd || [ "$(systemctl show --property MainPID --value hekafsd.service)" != "$1" ]
}

# Resolves a path as hekafsd and the mount table do. The last component is not resolved, because it may be a hung
# mount.
real_path() {
	local path parent
	path=$(realpath -ms -- "$1")
	parent=$(realpath -m -- "${path%/*}/")
	printf '%s\n' "${parent%/}/${path##*/}"
}

# Succeeds if hekafsd may own a directory: it used it before, or it is empty apart from a disk mounted for the bricks.
may_take() {
	[ -e "$1/hekafsd.pid" ] || [ -e "$1/hekafs-up.done" ] || [ -e "$1/state.json" ] ||
		[ -z "$(find "$1/" -mindepth 1 -name lost+found -prune -o ! -name bricks -print -quit 2>/dev/null)" ]
}

# Prints the mount points at or under a directory, deepest first.
mounts_below() { awk -v top="$1" '$5 == top || index($5, top "/") == 1 {print $5}' /proc/self/mountinfo | sort -r; }
overlay_mounted() { awk -v top="$mountpoint" '$5 == top {for (i = 7; $i != "-"; i++); if ($(i + 1) == "fuse.hekafs") found = 1} END {exit !found}' /proc/self/mountinfo; }

# Prints "PID START" for each GlusterFS process in this PID namespace whose command line names the run or state
# directory.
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
