# Functions shared by hekafs-up and run-tests: install missing prerequisites and build. Sourced by bash; needs $root
# (the clone).
# shellcheck shell=bash

readonly NEEDED_PACKAGES=(glusterfs-server fuse3 attr iproute2 openssl bzip2 xz-utils)
# The programs that other distributions must have. bzip2 and xz are optional: only archives in those formats need them.
readonly NEEDED_PROGRAMS=(glusterd glusterfsd glusterfs gluster fusermount3 getfattr ip openssl)
# For the tests of the Debian package, systemd units, status page, manual pages and doctor (nftables), the tools that
# tests run on the mount, and a compiler for the benchmark client.
readonly TEST_PACKAGES=(age bind9 bind9-dnsutils btrfs-progs build-essential busybox chromium curl debhelper debian-archive-keyring dnsmasq-base e2fsprogs git haproxy inotify-tools kmod man-db musl nftables nginx postgresql procps python3 rsync sqlite3 systemd tcpdump vim xfsprogs zstd)
readonly SOAK_PACKAGES=(ansible-core lintian qemu-system-arm)
readonly NODE_MINIMUM=26
# The pinned Node.js, as npm ships it.
readonly pinned_node=$root/packaging/node/bin/node
# After a plain `su`, PATH lacks the directories of gluster and glusterd.
PATH=$PATH:/usr/local/sbin:/usr/sbin:/sbin
# Names of the Debian packages that install_packages has installed.
installed_packages=

say() { printf '%s\n' "$*"; }
# fail MESSAGE REMEDY [CODE]: prints both and exits. The default code 7 means a missing prerequisite
# (see hfs_config(8)).
fail() {
	printf '%s: %s\n' "${0##*/}" "$1" >&2
	[ -z "${2:-}" ] || printf '  %s\n' "$2" >&2
	exit "${3:-7}"
}

is_root() { [ "$(id -u)" = 0 ]; }
has_apt() { command -v apt-get >/dev/null && command -v dpkg-query >/dev/null; }

# npm_cpu ARCHITECTURE: prints npm's name for an architecture of uname or dpkg. Fails for an unsupported one.
npm_cpu() {
	case $1 in
	x86_64 | amd64) say x64 ;;
	aarch64 | arm64) say arm64 ;;
	*) return 1 ;;
	esac
}

# at_least VERSION MINIMUM: compares major.minor.
at_least() {
	local major minor want_major want_minor
	IFS=. read -r major minor _ <<<"${1#v}"
	IFS=. read -r want_major want_minor _ <<<"$2"
	[ "$major" -gt "$want_major" ] || { [ "$major" -eq "$want_major" ] && [ "$minor" -ge "$want_minor" ]; }
}

new_node() { command -v node >/dev/null && command -v npm >/dev/null && at_least "$(node --version)" "$NODE_MINIMUM.0"; }
can_install_pinned_node() { [ -x /usr/bin/npm ] && npm_cpu "$(uname -m)" >/dev/null; }

# Uses the machine's Node.js if it is new enough. Otherwise installs the pinned one for this clone only, with Debian's npm.
provide_node() {
	new_node && return 0
	[ -x /usr/bin/npm ] || { has_apt && install_packages npm; }
	new_node && return 0
	can_install_pinned_node ||
		fail "Node.js $NODE_MINIMUM or newer, with npm, is missing" "Install it (https://nodejs.org/en/download) and make sure that it comes first in PATH."
	install_packages libatomic1
	install_pinned_node
	PATH=${pinned_node%/*}:$PATH
}

# Exits with a list of all missing programs, unless apt-get can install them.
check_programs() {
	has_apt && return 0
	local program missing=
	for program in "${NEEDED_PROGRAMS[@]}"; do command -v "$program" >/dev/null || missing+=", $program"; done
	new_node || can_install_pinned_node || missing+=", Node.js $NODE_MINIMUM or newer with npm"
	[ -z "$missing" ] ||
		fail "missing programs: ${missing#, }" "Install them with your package manager. HekaFS needs GlusterFS 10 or newer (server and FUSE client), fuse3, attr, iproute2 and openssl."
}

check_machine() {
	[ "$(uname -s)" = Linux ] || fail "HekaFS runs on Linux, this is $(uname -s)" "Use a machine or virtual machine with Debian 12 or 13."
	is_root || fail "not root" "Run it as root: sudo $0"
	[ -c /dev/fuse ] || modprobe fuse 2>/dev/null || true
	[ -c /dev/fuse ] || fail "/dev/fuse is missing" "Load the kernel module (modprobe fuse); in a container, pass the device in (--device /dev/fuse --cap-add SYS_ADMIN)."
	check_programs
}

# Prints the packages that are not installed, one per line.
missing_packages() {
	local package
	for package; do
		[ "$(dpkg-query -W -f='${db:Status-Status}' "$package" 2>/dev/null)" = installed ] || say "$package"
	done
}

apt_install() { DEBIAN_FRONTEND=noninteractive apt-get install -y -q --no-install-recommends "$@" </dev/null; }

# Succeeds if apt's current lists have an installation candidate for every package.
apt_knows() {
	local package
	for package; do
		apt-cache policy "$package" 2>/dev/null | grep -q '^  Candidate: [^(]' || return 1
	done
}

# Installs the missing packages (default: NEEDED_PACKAGES) and appends their names to $installed_packages.
install_packages() {
	[ $# -gt 0 ] || set -- "${NEEDED_PACKAGES[@]}"
	check_programs
	has_apt || return 0
	local missing
	mapfile -t missing < <(missing_packages "$@")
	[ ${#missing[@]} -gt 0 ] || return 0
	is_root || fail "missing Debian packages: ${missing[*]}" "As root: apt-get install ${missing[*]}"
	say "installing ${missing[*]}"
	# The tests need only the programs. Their packages would start servers on ports 80 and 53.
	local server service
	for server in nginx:nginx bind9:named; do
		service=${server#*:}
		if [[ " ${missing[*]} " = *" ${server%:*} "* ]] && [ -d /run/systemd/system ] && [ ! -e "/usr/sbin/$service" ]; then
			systemctl mask --quiet "$service.service" && say "masked $service.service; to use it, run: systemctl unmask $service"
		fi
	done
	local updated=
	apt_knows "${missing[@]}" || { apt-get update -q && updated=yes; }
	# Stale lists name files that the Debian mirror no longer has, so update them and retry once.
	apt_install "${missing[@]}" || { [ -z "$updated" ] && apt-get update -q && apt_install "${missing[@]}"; } ||
		fail "apt-get could not install ${missing[*]}" "Its messages are above; run: apt-get update && apt-get install ${missing[*]}"
	installed_packages="${installed_packages:+$installed_packages }${missing[*]}"
}

# Succeeds if every module of package-lock.json is installed in its locked version. Optional modules depend on the
# platform.
modules_current() {
	[ -L "$root/node_modules" ] && return 0 # Never modify modules shared through a symbolic link.
	node -e '
		const [wanted, there] = process.argv.slice(1).map(file => JSON.parse(require("node:fs").readFileSync(file)).packages);
		const same = name => name === "" || wanted[name].optional || wanted[name].version === there[name]?.version;
		process.exitCode = Object.keys(wanted).every(same) ? 0 : 1;
	' "$root/package-lock.json" "$root/node_modules/.package-lock.json" 2>/dev/null
}

install_modules() {
	modules_current && return 0
	say "installing the npm modules"
	# Unlike Debian's Node.js, the pinned one ignores the machine's certificates, which a proxy or registry may need.
	(cd "$root" && NODE_USE_SYSTEM_CA=1 npm ci --no-audit --no-fund --loglevel error) || fail "npm ci failed in $root" "Its messages are above; is the npm registry reachable? (npm ping)"
}

# Downloads only through npm, verified by the lock file.
install_pinned_node() {
	local name
	name=node-linux-$(npm_cpu "$(uname -m)")
	[ "$("$pinned_node" --version 2>/dev/null)" = "v$(node -p 'require(process.argv[1]).optionalDependencies[process.argv[2]]' "$root/packaging/node/package.json" "$name")" ] && return 0
	# npm installs only this architecture's module, and ignores a failed download because the module is optional.
	(cd "$root/packaging/node" && npm ci --include=optional --ignore-scripts --no-audit --no-fund --loglevel error && [ -d "node_modules/$name" ] && ln -sfn "$name" node_modules/native) ||
		fail "npm ci failed to install $name in packaging/node" "Is the npm registry reachable? (npm ping)"
}

build_current() {
	[ -e "$root/dist/.built" ] &&
		[ -z "$(cd "$root" && find src test native-tests bench packaging/man scripts/bundle.sh scripts/code-cache.cjs scripts/launch.sh tsconfig.json package-lock.json -newer dist/.built -print -quit 2>/dev/null)" ]
}

# Removes compiled files whose source is gone, so that a deleted test no longer runs.
remove_stale_output() {
	local file source
	[ -d "$root/dist" ] || return 0
	while IFS= read -r -d '' file; do
		source=${file#"$root/dist/"}
		[ -e "$root/${source%.js}.ts" ] || rm -f "$file" "$file.map"
	done < <(find "$root/dist" -path "$root/dist/bin" -prune -o -name '*.js' -print0)
}

build() {
	build_current && return 0
	say "building"
	remove_stale_output
	# The stamp is created before the build, so that a file saved during the build counts as newer.
	touch "$root/.build-began"
	if ! (cd "$root" && npm run --silent build); then
		rm -f "$root/.build-began"
		return 1
	fi
	mv "$root/.build-began" "$root/dist/.built"
}

install_and_build() {
	provide_node
	install_packages
	install_modules
	build || fail "the build failed" "The compiler's messages are above." 1
}
