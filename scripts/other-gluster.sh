# Provides the other Debian release's GlusterFS next to the installed one. Sourced by run-tests; needs $root (the
# clone).
# shellcheck shell=bash

# libaio1: Debian 13 ships it under a different name than GlusterFS 10.3 needs.
readonly OTHER_GLUSTER_PACKAGES='glusterfs-(cli|client|common|server)|lib(gfapi|gfchangelog|gfrpc|gfxdr|glusterd|glusterfs)0|libaio1'
# The mixed-version tests expect this path (native-tests/support/gluster/other-gluster.ts).
other_gluster=$root/.other-gluster

# 10.3 is in Debian 12, 11.1 in its backports; those packages run on Debian 13, too.
other_suite() { [[ $(glusterfs --version) == 'glusterfs 10.'* ]] && echo bookworm-backports || echo bookworm; }

# fetch_other_gluster DIRECTORY SUITE: downloads the packages from the machine's Debian mirror, verified with Debian's
# keys, without touching the machine's package lists.
fetch_other_gluster() {
	local mirror options packages
	mirror=$(apt-cache policy | sed -nE 's!^ *[0-9]+ (http[^ ]*/debian) [^ ]*/main .*!\1!p' | head -n 1)
	mkdir -p "$1/lists/partial" "$1/cache/archives/partial"
	printf 'deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] %s %s main\n' "${mirror:-http://deb.debian.org/debian}" "$2" >"$1/sources.list"
	options=(-q -o "Dir::State::Lists=$1/lists" -o Dir::State::status=/dev/null -o "Dir::Cache=$1/cache"
		-o "Dir::Etc::SourceList=$1/sources.list" -o Dir::Etc::SourceParts=/dev/null -o APT::Sandbox::User=root)
	(
		cd "$1" && apt-get "${options[@]}" --error-on=any update &&
			mapfile -t packages < <(apt-cache "${options[@]}" pkgnames | grep -xE "$OTHER_GLUSTER_PACKAGES") &&
			apt-get "${options[@]}" download "${packages[@]}"
	) >"$1/log" 2>&1
}

# Unpacks the packages unless that was done before. Exits with 7 if they cannot be downloaded.
install_other_gluster() {
	local suite package work
	suite=$(other_suite)
	[ "$(cat "$other_gluster/suite" 2>/dev/null)" = "$suite" ] && return 0
	work=$(mktemp -d)
	fetch_other_gluster "$work" "$suite" ||
		fail "cannot download GlusterFS from $suite: $(grep -m 1 '^E: ' "$work/log")" "Check that a Debian mirror is reachable and that debian-archive-keyring is installed."
	rm -rf "$other_gluster"
	for package in "$work"/*.deb; do dpkg-deb --extract "$package" "$other_gluster"; done
	echo "$suite" >"$other_gluster/suite"
	rm -r "$work"
}
