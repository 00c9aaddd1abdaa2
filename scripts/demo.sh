# hekafs-up --demo: starts, controls and removes three nodes on this machine (native-tests/demo/). Sourced by hekafs-up.
# shellcheck shell=bash

readonly DEMO_DATA=/var/lib/hekafs-demo DEMO_RUN=/run/hekafs-demo DEMO_START_LIMIT_S=600
readonly DEMO_SOCKET=$DEMO_RUN/control.sock

# Init of a PID namespace that contains every process of the demo, so that one SIGKILL ends them all. Init records its
# identity before it releases the lock, so --down finds the demo whenever hekafs-up was killed. Copies of the machine's
# HekaFS and GlusterFS mounts would keep their daemons running after an unmount.
readonly DEMO_INIT='set -e
read -ra stat </proc/self/stat
echo "${stat[0]} ${stat[21]}" >"$1"
shift
flock --unlock 9
exec 9<&-
mount -t proc proc /proc
umount --all --types fuse.hekafs,fuse.glusterfs --lazy --no-canonicalize --internal-only --no-mtab || true
"$@" &
wait $!'

demo_init() { cat "$DEMO_RUN/init" 2>/dev/null; }
demo_runs() { runs "$(demo_init)"; }
demo_ready_or_ended() { [ -S "$DEMO_SOCKET" ] || ! demo_runs; }

# Serializes starts and removals, with descriptor 9. The previous holder may have removed the directory.
lock_demo() {
	exec 9<&-
	until [ "$DEMO_RUN" -ef /proc/self/fd/9 ]; do
		mkdir -p -m 700 "$DEMO_RUN" && exec 9<"$DEMO_RUN" && flock 9 || fail "cannot lock $DEMO_RUN" "See the messages above." 1
	done
}

# demo_request ACTION [NODE]: prints the supervisor's response.
demo_request() {
	demo_runs || fail "the demo is not running" "Start it: sudo $0 --demo" 5
	[ -S "$DEMO_SOCKET" ] || fail "the demo is still starting" "Wait for it with: sudo $0 --demo" 5
	# The supervisor's Node.js need not be in PATH.
	"$DEMO_RUN/node" "$root/dist/native-tests/demo/request.js" "$DEMO_SOCKET" "$@" </dev/null
}

# Kills the demo's processes, which removes its mounts and network, and deletes its data. Needs the lock.
clear_demo() {
	local init
	init=$(demo_init)
	if runs "$init"; then
		kill -KILL "${init% *}"
		# The kernel reaps init last (pid_namespaces(7)).
		wait_for "$STOP_LIMIT_S" test ! -e "/proc/${init% *}" ||
			fail "the demo (process ${init% *}) did not exit" "End any suspended --shell command, then run: sudo $0 --demo --down" 1
	fi
	unlock_directory "$DEMO_DATA/files"
	rm -rf --one-file-system -- "$DEMO_DATA/files" "$DEMO_RUN"/* || fail "cannot delete $DEMO_DATA" "See the messages above." 1
}

remove_demo() {
	lock_demo
	clear_demo
	# The data directory may be a mount point.
	rmdir "$DEMO_DATA" "$DEMO_RUN" 2>/dev/null || true
}

# Like fail, but removes the demo first.
abort_demo() { remove_demo && fail "$@"; }

# Starts the supervisor in the background. Needs the lock.
spawn_demo() {
	local files=$DEMO_DATA/files program=$DEMO_DATA/files/program
	trap 'abort_demo "interrupted; the demo was removed" "" 1' INT TERM
	[ ! -e "$files" ] || say "removing the files of an earlier demo, which is no longer running"
	clear_demo
	umask 022
	mkdir -p -m 700 "$DEMO_DATA" "$files" && setfattr -n trusted.probe -v 1 "$files" ||
		abort_demo "$DEMO_DATA cannot hold a brick" "Mount ext4 or XFS there; in a container, use a volume."
	copy_program
	ln -s "$(node -p process.execPath)" "$DEMO_RUN/node"
	env -i -C / PATH="$PATH" LANG=C.UTF-8 TMPDIR="$files" setsid --fork unshare --pid --mount --fork \
		bash -c "$DEMO_INIT" hekafs-demo "$DEMO_RUN/init" \
		node "$root/dist/native-tests/demo/main.js" "$DEMO_SOCKET" "$program" "sudo $0 --demo" </dev/null >"$DEMO_RUN/log" 2>&1
	# Waits until init has recorded its identity.
	lock_demo
}

demo_up() {
	if ! demo_runs; then
		check_machine
		unshare --pid --mount --fork true || fail "cannot create namespaces" "Start the container with --privileged."
		install_and_build
		install_packages dnsmasq-base
		command -v dnsmasq >/dev/null || fail "dnsmasq is missing" "The demo's follower runs it. Install it with your package manager."
	fi
	lock_demo
	demo_runs || spawn_demo
	exec 9<&-
	[ -S "$DEMO_SOCKET" ] || say "starting three nodes and a follower, which takes up to a minute"
	# Polls in the background, so that a signal interrupts wait and not a command substitution.
	wait_for "$DEMO_START_LIMIT_S" demo_ready_or_ended &
	wait $! && demo_runs ||
		abort_demo "the demo did not start, and was removed" "$(cat "$DEMO_RUN/log" 2>/dev/null)"
	trap - INT TERM
	demo_request releases && echo && demo_request status || exit
	cat <<NEXT

The demo is running. h1 to h3 each mount /etc/hekafs, and h4 follows into /srv/config. Try:
  sudo $0 --demo --shell h1       # a root shell on h1
  sudo $0 --demo --power-off h3   # undo with --power-on h3
  sudo $0 --demo --partition h3   # undo with --reconnect h3
  sudo $0 --demo --down           # remove the demo and its data
Tutorial: $root/docs/tutorial/TOUR.md
NEXT
}

demo_down() {
	local outcome="removed the demo and its data"
	[ -e "$DEMO_RUN" ] || [ -e "$DEMO_DATA/files" ] || outcome="there is no demo to remove"
	remove_demo
	say "$outcome"
}

# demo_shell NODE [COMMAND...]
demo_shell() {
	local node=$1 lines init enter code modes
	shift
	lines=$(demo_request shell "$node") || exit
	init=$(demo_init)
	mapfile -t enter <<<"$lines"
	enter=(nsenter -t "${init% *}" -m -p -- "${enter[@]}" "TERM=${TERM:-dumb}" ${EDITOR:+"EDITOR=$EDITOR"})
	[ $# = 0 ] && [ -t 0 ] || exec "${enter[@]}" "${@:-bash}"
	say "This is $node; leave with exit. /home, /root, /tmp and /usr are the machine's own."
	# A shell that a power-off kills neither returns the terminal nor restores its modes. Job control takes it back.
	modes=$(stty -g)
	set -m
	{ "${enter[@]}" bash 2>&3 3>&-; } 3>&2 2>/dev/null
	code=$?
	stty "$modes"
	[ "$code" != 137 ] || printf '\nConnection to %s closed.\n' "$node"
	exit "$code"
}

# run_demo ARGUMENTS...: all arguments of hekafs-up.
run_demo() {
	local action=up node= help="See $0 --help"
	while [ $# -gt 0 ]; do
		case $1 in
		--demo) ;;
		--down | --shell | --power-off | --power-on | --partition | --reconnect)
			[ "$action" = up ] || fail "--$action and $1 cannot be combined" "$help" 2
			action=${1#--}
			if [ "$action" != down ]; then
				[[ ${2:-} == h[1234] ]] || fail "$1 needs a node: h1, h2, h3 or h4" "$help" 2
				node=$2
				shift
			fi
			;;
		-h | --help) usage && exit 0 ;;
		*)
			[ "$action" = shell ] || fail "'$1' cannot be used with --demo" "$help" 2
			[ "$1" != -- ] || shift
			break
			;;
		esac
		shift
	done
	is_root || fail "not root" "Run it as root: sudo $0 ${given[*]}"
	case $action in
	up | down) "demo_$action" ;;
	shell) demo_shell "$node" "$@" ;;
	*) demo_request "$action" "$node" ;;
	esac
}
