# Prepares the packages for the smoke tests. Sourced by bash; needs $work.
# shellcheck shell=bash disable=SC2154

# make_debs DEB: copies DEB to $work/debs/first.deb, and builds second.deb with the same files and a later version,
# for upgrades.
make_debs() {
	cp "$1" "$work/debs/first.deb"
	dpkg-deb -R "$1" "$work/next"
	sed -i 's/^Version: .*/&+next/' "$work/next/DEBIAN/control"
	sed -i 's/"version": "[^"]*/&+next/' "$work/next/usr/lib/hekafs/package.json"
	(cd "$work/next" && find . -path ./DEBIAN -prune -o -type f -printf '%P\0' | xargs -0 md5sum >DEBIAN/md5sums)
	dpkg-deb -Znone --root-owner-group -b "$work/next" "$work/debs/second.deb" >/dev/null
	rm -rf "$work/next"
}
