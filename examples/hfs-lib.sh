# Shared by the hfs_* scripts: argument checks, error messages and a cluster-wide lock. POSIX sh; source it, do not execute it.
#
# The configuration is plain files below $HEKAFS_ROOT (default /etc/hekafs):
#   tenants/<tenant>/{credential,uid_range,gid_range,volumes/<volume>}
#   volumes/<volume>/{replicas,state,bricks/<number>}
# New objects are built in a staging directory and renamed into place, so that readers never see a partial one.
#
# Exit codes of the scripts: 0 success, 1 failed or refused, 2 invalid arguments.

LC_ALL=C
export LC_ALL
set -u

ROOT=${HEKAFS_ROOT:-/etc/hekafs}
PROGRAM=${0##*/}
MAX_NAME_BYTES=200
# UIDs and GIDs: 2^32-1 stands for "no change" in chown(2).
MAX_ID=4294967294

# die MESSAGE [REMEDY]
die() {
	printf '%s: %s\n' "$PROGRAM" "$1" >&2
	[ $# -lt 2 ] || printf '  %s\n' "$2" >&2
	exit 1
}

# usage ARGUMENTS [PROBLEM]
usage() {
	[ $# -lt 2 ] || printf '%s: %s\n' "$PROGRAM" "$2" >&2
	printf 'Usage: %s %s\n' "$PROGRAM" "$1" >&2
	exit 2
}

# refused MESSAGE: reports a failed write and exits. Prints the reasons if the gate is closed.
refused() {
	if [ -d "$ROOT/.hekafs" ] && [ ! -e "$ROOT/.hekafs/writable" ]; then
		printf '%s: %s: writes are refused now\n' "$PROGRAM" "$1" >&2
		while IFS='	' read -r code text remedy; do
			printf '  %s: %s\n    %s\n' "$code" "$text" "$remedy"
		done <"$ROOT/.hekafs/reason" >&2
		exit 1
	fi
	die "$1" "Check the permissions and free space of $ROOT."
}

# check_name KIND NAME: exits unless NAME is safe as a file name.
check_name() {
	case $2 in
	'') problem='is empty' ;;
	.*) problem='begins with a dot' ;;
	-*) problem='begins with a dash' ;;
	*/*) problem='contains a slash' ;;
	*[[:cntrl:]]*) problem='contains a control character' ;;
	*)
		[ "${#2}" -gt "$MAX_NAME_BYTES" ] || return 0
		problem="is longer than $MAX_NAME_BYTES bytes"
		;;
	esac
	printf '%s: the %s name %s\n' "$PROGRAM" "$1" "$problem" >&2
	exit 2
}

# check_text KIND TEXT: exits unless TEXT can be stored as one line.
check_text() {
	case $2 in
	'') problem='is empty' ;;
	*[[:cntrl:]]*) problem='contains a control character' ;;
	*) return 0 ;;
	esac
	printf '%s: the %s %s\n' "$PROGRAM" "$1" "$problem" >&2
	exit 2
}

# is_number TEXT MAX: whether TEXT is an integer from 1 to MAX without leading zeros.
is_number() {
	case $1 in
	'' | 0* | *[!0-9]* | ????????????*) return 1 ;;
	esac
	[ "$1" -le "$2" ]
}

# check_range KIND LOW HIGH
check_range() {
	is_number "$2" "$MAX_ID" && is_number "$3" "$MAX_ID" && [ "$2" -le "$3" ] && return 0
	printf '%s: the %s range %s to %s is not a range of numbers from 1 to %s\n' "$PROGRAM" "$1" "$2" "$3" "$MAX_ID" >&2
	exit 2
}

# need_tree DIRECTORY...: exits unless these directories of the configuration exist.
need_tree() {
	for needed; do
		[ ! -d "$ROOT/$needed" ] || continue
		[ -d "$ROOT/.hekafs" ] || [ -n "${HEKAFS_ROOT:-}" ] ||
			die "nothing is mounted at $ROOT" "Start hekafsd; see: hfs_config status"
		[ ! -d "$ROOT/.hekafs" ] || [ -e "$ROOT/.hekafs/writable" ] || refused "there is no $ROOT/$needed"
		die "there is no $ROOT/$needed" "Create the initial tree with: hfs_config init"
	done
}

# read_range FILE: sets range_low and range_high. Fails if the file is missing or invalid.
read_range() {
	range_low='' range_high='' range_rest=''
	read -r range_low range_high range_rest 2>/dev/null <"$1" || [ -n "$range_low" ] || return 1
	[ -z "$range_rest" ] && is_number "$range_low" "$MAX_ID" && is_number "$range_high" "$MAX_ID"
}

# The lock is held while the directory .hfs-locks/held has an entry. The entry's name is the holder's token,
# NODE.PID.START.RANDOM, and the entry contains the holder's staging directories.
# - To acquire it, rename a prepared `held` directory, which already contains the token, into place. rename(2) replaces an
#   empty directory and fails on a non-empty one, also across nodes. So a lock always has a holder.
# - To release or break it, rename the token away. That removes exactly this holder's entry, and only one process can
#   succeed. A holder that was merely slow loses its staging directories, and so cannot publish.
LOCKS=$ROOT/.hfs-locks
LOCK_WAIT_S=${HEKAFS_LOCK_WAIT:-60}
# A holder counts as dead once a waiter has seen it hold the lock for this long.
LOCK_STALE_S=${HEKAFS_LOCK_STALE:-30}
token=''

# process_start_time PID: prints the start time, which detects a reused PID. Prints nothing if there is no such process.
process_start_time() {
	stat=''
	read -r stat 2>/dev/null <"/proc/$1/stat" || :
	[ -n "$stat" ] || return 0
	# Field 2, the name in parentheses, may contain any character. Field 22 is the start time (proc(5)).
	# shellcheck disable=SC2086 # split into fields
	set -- ${stat##*) }
	printf '%s' "${20:-}"
}

# Identifies the scope in which a PID is valid: this machine, this boot and this PID namespace.
node_id() {
	{
		uname -n
		cat /proc/sys/kernel/random/boot_id
		ls -Ldi /proc/self/ns/pid || :
	} 2>/dev/null | cksum | tr -dc '0-9'
}

random() {
	od -An -N8 -tx1 /dev/urandom | tr -dc '0-9a-f'
}

# is_dead TOKEN: whether the holder has certainly exited. Always false for holders on other nodes.
is_dead() {
	case $1 in "$node."*) ;; *) return 1 ;; esac
	pid=${1#*.}
	start=${pid#*.}
	pid=${pid%%.*}
	start=${start%%.*}
	[ "$(process_start_time "$pid")" != "$start" ]
}

# remove_holder TOKEN: releases or breaks the lock. If several processes try, only one succeeds.
remove_holder() {
	gone=$LOCKS/gone.$token.$(random)
	mv -f "$LOCKS/held/$1" "$gone" 2>/dev/null && rm -rf "$gone"
}

# Removes the leftovers of killed processes on this node, and any leftovers older than a day.
sweep() {
	for leftover in "$LOCKS"/prepared.* "$LOCKS"/gone.*; do
		owner=${leftover#"$LOCKS"/*.}
		if [ -d "$leftover" ] && is_dead "$owner"; then rm -rf "$leftover"; fi
	done
	find "$LOCKS/." ! -name . -prune \( -name 'prepared.*' -o -name 'gone.*' \) -mtime +1 -exec rm -rf {} + 2>/dev/null || :
}

# Prints the holder's token, or nothing if the lock is free.
current_holder() {
	for entry in "$LOCKS/held"/*; do
		[ -e "$entry" ] && printf '%s' "${entry##*/}"
		return 0
	done
}

# prepare: creates the directory that becomes the lock, with all its content.
prepare() {
	mkdir "$prepared" "$prepared/held" "$prepared/held/$token" &&
		mkdir "$prepared/held/$token/new" "$prepared/held/$token/old" &&
		printf '%s on %s, process %s, since %s\n' "$PROGRAM" "$(uname -n)" "$$" "$(date -u)" >"$prepared/held/$token/holder"
}

pause() {
	sleep 0.1 2>/dev/null || sleep 1
}

# take_lock: waits for the lock, and sets $new (for staging new objects) and $old (for deleted ones). A waiter breaks the lock after
# LOCK_STALE_S seconds. From then on `publish` and `withdraw` fail, but direct writes to the tree do not.
take_lock() {
	node=$(node_id)
	token=$node.$$.$(process_start_time $$).$(random)
	umask 077
	[ -d "$LOCKS" ] || mkdir "$LOCKS" 2>/dev/null || [ -d "$LOCKS" ] || refused "cannot create $LOCKS"
	trap release_lock EXIT
	trap 'exit 1' HUP INT TERM
	prepared=$LOCKS/prepared.$token
	prepare 2>/dev/null || refused "cannot write to $LOCKS"
	watched='' since=$(date +%s) began=$(date +%s)
	until mv -f "$prepared/held" "$LOCKS/" 2>/dev/null; do
		now=$(date +%s)
		holder=$(current_holder)
		# The rename succeeded, but its reply was lost.
		[ "$holder" != "$token" ] || break
		[ "$holder" = "$watched" ] || { watched=$holder since=$now; }
		if [ -n "$holder" ] && { is_dead "$holder" || [ $((now - since)) -ge "$LOCK_STALE_S" ]; }; then
			remove_holder "$holder" && continue
			# Another waiter was faster, or writes are refused. Either way, do not blame this holder for a timeout.
			holder=''
		fi
		[ $((now - began)) -lt "$LOCK_WAIT_S" ] || lock_timeout "$holder"
		pause
	done
	new=$LOCKS/held/$token/new
	old=$LOCKS/held/$token/old
	rmdir "$prepared" 2>/dev/null || :
	sweep
}

lock_timeout() {
	[ -n "$1" ] || refused "cannot take the lock $LOCKS/held"
	owner=$(cat "$LOCKS/held/$1/holder" 2>/dev/null) || owner=$1
	die "the configuration has been locked for $LOCK_WAIT_S s by $owner" "Try again when that process has finished."
}

# release_lock: runs on every exit, including failures.
release_lock() {
	[ -n "$token" ] || return 0
	[ -z "${new:-}" ] || [ -d "$new" ] || printf '%s: lost the lock to another process; check recent changes with: hfs_config log\n' "$PROGRAM" >&2
	[ ! -e "$LOCKS/held/$token" ] || remove_holder "$token" || :
	rm -rf "$LOCKS/prepared.$token"
	token=''
}

# publish PATH DIRECTORY: atomically moves $new/PATH into DIRECTORY.
publish() {
	mv -f "$new/$1" "$2/" 2>/dev/null && return 0
	[ -d "$new" ] || die "lost the lock to another process; nothing was changed" "Try again."
	refused "cannot move $1 into $2"
}

# withdraw FILE: atomically removes a file or directory.
withdraw() {
	mv -f "$1" "$old/${1##*/}" 2>/dev/null && return 0
	[ -d "$old" ] || die "lost the lock to another process; nothing was changed" "Try again."
	refused "cannot remove $1"
}
