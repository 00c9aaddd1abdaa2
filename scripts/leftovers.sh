# Finds what tests left behind. Sourced by run-tests; needs $TMPDIR (private to the run) and $HEKAFS_TEST_RUN (its
# exported marker).
# shellcheck shell=bash

# Prints "type mount-point" for each FUSE and overlay mount outside the system's temporary directory. Mounts in there
# but not under $TMPDIR belong to other users of the machine. fusectl is excluded: it is mounted on first use, usually
# by systemd, and stays.
list_mounts() {
	awk '{for (i = 7; $i != "-"; i++); print $(i + 1), $5}' /proc/self/mountinfo | grep -E '^(fuse(\.[^ ]*|blk)?|overlay) ' |
		grep -vF -- " ${TMPDIR%/hekafs-run.*}/" || true
}
# Prints all mounts under the run's own directory.
own_mounts() { awk '{print $5}' /proc/self/mountinfo | grep -F -- "${TMPDIR%/tmp}/" || true; }
list_network() {
	command -v ip >/dev/null || return 0
	{
		ip -o link show type veth
		ip -o link show type bridge
		ip netns list
	} 2>/dev/null | awk '{print $1, $2}'
}

# Prints the processes in any namespace that inherited the marker, except this shell and its children.
marked_processes() {
	local directory pid
	for directory in /proc/[0-9]*; do
		pid=${directory#/proc/}
		[ "$pid" != "$$" ] && [ "$pid" != "$BASHPID" ] || continue
		grep -zqsxF -- "HEKAFS_TEST_RUN=$HEKAFS_TEST_RUN" "$directory/environ" 2>/dev/null || continue
		[ "$(awk '/^PPid:/ {print $2}' "$directory/status" 2>/dev/null)" != "$BASHPID" ] || continue
		printf '%s %s\n' "$pid" "$(tr '\0' ' ' <"$directory/cmdline" 2>/dev/null | cut -c1-150)"
	done
}

remember_state() {
	mounts_before=$(list_mounts)
	network_before=$(list_network)
}

# Lines of $2 that are not in $1.
added() { comm -13 <(sort -u <<<"$1") <(sort -u <<<"$2") | grep . || true; }

# Reports leftovers and returns 1 if there are any. It removes nothing, so that the cause can be investigated.
find_leftovers() {
	local what found=0
	report() {
		[ -n "$2" ] || return 0
		printf 'left behind: %s:\n%s\n' "$1" "$2"
		found=1
	}
	report 'processes' "$(marked_processes)"
	what=$(added "$mounts_before" "$(list_mounts)")
	report 'mounts' "$what$(own_mounts)"
	report 'network devices or namespaces' "$(added "$network_before" "$(list_network)")"
	report 'files' "$(find "$TMPDIR" -mindepth 1 -maxdepth 1 2>/dev/null)"
	return $found
}

# Removes the processes and mounts of this run. Interrupted tests cannot do that themselves.
remove_leftovers() {
	local pid mount
	while read -r pid _; do
		kill -KILL "$pid" 2>/dev/null && timeout 10 tail --pid="$pid" -s 0.05 -f /dev/null
	done <<<"$(marked_processes)"
	own_mounts | sort -r | while read -r mount; do umount --lazy --no-canonicalize --internal-only "$mount"; done
	# Bare mount points are immutable.
	chattr -R -i "$TMPDIR" 2>/dev/null
	find "$TMPDIR" -xdev -mindepth 1 -delete
}
