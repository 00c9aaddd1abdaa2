# Provides the other Debian release's GlusterFS next to the installed one. Sourced by run-tests; needs $root (the
# clone).
# shellcheck shell=bash
. "$root/scripts/private-apt.sh"

# libaio1: Debian 13 ships it under a different name than GlusterFS 10.3 needs.
readonly OTHER_GLUSTER_PACKAGES='glusterfs-(cli|client|common|server)|lib(gfapi|gfchangelog|gfrpc|gfxdr|glusterd|glusterfs)0|libaio1'
# The mixed-version tests expect this path (native-tests/support/gluster/other-gluster.ts).
other_gluster=$root/.other-gluster

# 10.3 is in Debian 12, 11.1 in its backports; those packages run on Debian 13, too.
other_suite() { [[ $(glusterfs --version) == 'glusterfs 10.'* ]] && echo bookworm-backports || echo bookworm; }

# fetch_other_gluster DIRECTORY SUITE: downloads the packages.
fetch_other_gluster() (
	exec >"$1/log" 2>&1
	cd "$1" && open_private_apt "$1" "$2" &&
		mapfile -t packages < <(apt-cache "${apt_options[@]}" pkgnames | grep -xE "$OTHER_GLUSTER_PACKAGES") &&
		apt-get "${apt_options[@]}" download "${packages[@]}"
)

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
