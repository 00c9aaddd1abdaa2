# Boots the root directory of smoke-root.sh with systemd. Sourced by bash after that script, in a private PID
# namespace. Sets $booted (a process that exits at power-off) and $system (the PID of systemd).
# shellcheck shell=bash disable=SC2154
groups=() system='' booted=''

boot() {
	local top group file tries=0
	mount -t proc proc /proc
	# Container and cloud images forbid packages to start services.
	rm -f "$root/usr/sbin/policy-rc.d"
	# systemd creates its services' cgroups under its own, so give it one in each hierarchy as its root.
	while read -r top; do
		group=$top/$(tr / - <<<"${work#/}")
		mkdir "$group"
		groups+=("$group")
		# With autogroup scheduling, each daemon of another test would get as much CPU time as this whole machine.
		for file in cpu.shares:10240 cpu.weight:1000; do [ ! -e "$group/${file%:*}" ] || echo "${file#*:}" >"$group/${file%:*}"; done
		# A new cpuset cgroup has no CPUs and accepts no process.
		for file in cpuset.cpus cpuset.mems; do [ ! -e "$group/$file" ] || cat "$top/$file" >"$group/$file"; done
	done < <(awk '{for (i = 7; $i != "-"; i++); if ($(i + 1) ~ /^cgroup2?$/) print $5}' /proc/self/mountinfo)
	trap switch_off EXIT
	(
		for group in "${groups[@]}"; do echo "$BASHPID" >"$group/cgroup.procs"; done
		exec unshare --pid --mount --cgroup --fork --kill-child bash -c '
			mount -t proc proc "$1/proc"
			exec env -i container=lxc PATH=/usr/sbin:/usr/bin:/sbin:/bin chroot "$1" /lib/systemd/systemd --unit=basic.target --log-target=console
		' bash "$root" >"$work/console" 2>&1 </dev/null
	) &
	booted=$!
	until system=$(pgrep -P $booted -f /lib/systemd/systemd); do
		tries=$((tries + 1))
		[ $tries -lt 100 ] || {
			echo "✘ systemd does not start" && cat "$work/console"
			exit 1
		}
		sleep 0.1
	done
}

switch_off() {
	[ -z "$system" ] || kill -KILL "$system" 2>/dev/null || true
	wait
	local group
	for group in "${groups[@]}"; do find "$group" -depth -type d -exec rmdir {} \; 2>/dev/null || true; done
}

inside() { nsenter --target "$system" --pid --mount --cgroup chroot "$root" "$@"; }
