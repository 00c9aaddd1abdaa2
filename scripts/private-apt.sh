# Gives access to another Debian suite or architecture without touching the machine's package lists. Sourced by bash.
# shellcheck shell=bash

# open_private_apt DIRECTORY SUITE [APT_OPTION]…: downloads the lists from the machine's Debian mirror, verified with
# Debian's keys. Sets the array apt_options, with which apt uses those lists and considers nothing installed.
open_private_apt() {
	local mirror
	mirror=$(apt-cache policy | sed -nE 's!^ *[0-9]+ (http[^ ]*/debian) [^ ]*/main .*!\1!p' | head -n 1)
	mkdir -p "$1/lists/partial" "$1/cache/archives/partial"
	printf 'deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] %s %s main\n' "${mirror:-http://deb.debian.org/debian}" "$2" >"$1/sources.list"
	apt_options=(-q -o "Dir::State::Lists=$1/lists" -o Dir::State::status=/dev/null -o "Dir::Cache=$1/cache" -o Debug::NoLocking=true
		-o "Dir::Etc::SourceList=$1/sources.list" -o Dir::Etc::SourceParts=/dev/null -o APT::Sandbox::User=root "${@:3}")
	apt-get "${apt_options[@]}" --error-on=any update
}

# Unpacks etckeeper for its test (native-tests/support/programs.ts). Installing it would put /etc into a repository.
unpack_etckeeper() {
	local work
	[ ! -e "$root/.unpacked-etckeeper" ] || return 0
	work=$(mktemp -d)
	(cd "$work" && open_private_apt "$work" bookworm && apt-get "${apt_options[@]}" download etckeeper) >"$work/log" 2>&1 ||
		fail "cannot download etckeeper: $(grep -m 1 '^E: ' "$work/log")" "Check that a Debian mirror is reachable."
	dpkg-deb --extract "$work"/etckeeper_*.deb "$root/.unpacked-etckeeper"
	rm -r "$work"
}
