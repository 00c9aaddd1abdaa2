#!/bin/bash
# package.sh [amd64|arm64]: builds the Debian packages hekafs-follower and hekafs of this clone, and prints their paths:
# dist/deb/NAME_VERSION_ARCHITECTURE.deb (npm run deb). The default is this machine's architecture. All binaries are
# prebuilt, so either architecture can build for both.
set -eu
root=$(cd "$(dirname "$(readlink -f "${BASH_SOURCE[0]}")")/.." && pwd)
. "$root/scripts/install.sh"

if ! command -v dh >/dev/null || ! command -v dpkg-buildpackage >/dev/null; then
	has_apt || fail "debhelper is missing" "Build the package on Debian or Ubuntu."
	fail "debhelper is missing" "As root: apt-get install debhelper"
fi
architecture=${1:-$(dpkg --print-architecture)}
[[ $# -le 1 && $architecture =~ ^(amd64|arm64)$ ]] || fail "there is no package for '${*:-$architecture}'" "Usage: scripts/package.sh [amd64|arm64]" 2
cpu=$(npm_cpu "$architecture")
provide_node
version=$(node -p 'require(process.argv[1]).version' "$root/package.json")
install_modules
build || fail "the build failed" "The compiler's messages are above." 1

work=$(mktemp -d "${TMPDIR:-/tmp}/hekafs-package.XXXXXX")
trap 'rm -rf --one-file-system "$work"' EXIT
tree=$work/hekafs app=$work/hekafs/app
mkdir -p "$app/bin" "$app/dist"

# unpack_module PROJECT NAME DIRECTORY: unpacks a module of any architecture, verified by the project's lock file.
# Debian's npm 9.2 has no --cpu option.
unpack_module() {
	local locked integrity archive
	read -r locked integrity < <(node -p 'const {version, integrity} = require(process.argv[1]).packages[process.argv[2]]; `${version} ${integrity}`' "$1/package-lock.json" "node_modules/$2")
	archive=$work/$(cd "$work" && npm pack --prefer-offline --loglevel error "$2@$locked") || fail "cannot download $2" "Is the npm registry reachable? (npm ping)"
	[ "$(node -p '`sha512-${require("node:crypto").hash("sha512", fs.readFileSync(process.argv[1]), "base64")}`' "$archive")" = "$integrity" ] ||
		fail "$2 does not match its checksum in $1/package-lock.json" "Check which registry npm uses: npm config get registry" 1
	mkdir -p "$3"
	tar -xf "$archive" -C "$3" --strip-components=1 --no-same-owner
}

# Installs the runtime modules in their locked versions. Omits the benchmark's fuse-native and the builds for other C
# libraries.
gather_app() {
	cp -R "$root/dist/bin" "$app/dist/bin"
	# The package has its own launchers, and lintian would check these files as shell scripts.
	sed -i -e '1{/^#!/d}' -e "/^':' /d" "$app"/dist/bin/{hekafsd,hfs-config}.js
	chmod -x "$app"/dist/bin/{hekafsd,hfs-config}.js
	cp "$root/package.json" "$root/package-lock.json" "$app"
	(
		cd "$app"
		npm pkg delete devDependencies optionalDependencies bundleDependencies scripts ava files
		npm install --omit=dev --omit=optional --ignore-scripts --prefer-offline --no-audit --no-fund --loglevel error >&2
	)
	unpack_module "$root" "@koromix/koffi-linux-$cpu" "$app/node_modules/@koromix/koffi-linux-$cpu"
	unpack_module "$root/packaging/node" "node-linux-$cpu" "$work/node"
	rm -f "$app/package-lock.json" "$app/node_modules/.package-lock.json"
	rm -rf "$app"/node_modules/{.bin,koffi/vendor,koffi/doc}
	# The other modules are bundled into dist/bin; keep only their licenses and package.json for attribution.
	find "$app/node_modules" -type f ! -path '*/koffi/*' ! -path '*/@koromix/*' ! -name package.json ! -iname 'licen[cs]e*' ! -iname 'copying*' -delete
	find "$app/node_modules" \( -name '*.d.ts' -o -name '*musl*' -o -name .npmignore -o -path '*/koffi/*' \( -name '*.cc' -o -name '*.hh' -o -name '*.S' -o -name '*.asm' \) \) -exec rm -rf {} +
	find "$app/node_modules" -type d -empty -delete
	find "$app/node_modules" -type f ! -name '*.node' -exec chmod 644 {} +
	mv "$work/node/bin/node" "$app/bin/node"
	mv "$work/node/LICENSE" "$app/bin/LICENSE.node"
}

# Replaces the build's code caches with those of the package's Node.js. A cross build cannot run that, and has none.
# The threads' caches are of no use with the V8 flags that ship, and hekafsd's would cost 6 MiB for as long as it runs.
write_code_caches() {
	rm "$app"/dist/bin/*.cache
	[ "$architecture" = "$(dpkg --print-architecture)" ] || return 0
	"$app/bin/node" "$app/dist/bin/code-cache.cjs" "$app"/dist/bin/hfs-{config,follow,status}.*.bundle.js
}

# Writes the changelog and the copyright file that dpkg requires.
write_debian_files() {
	cp -R "$root/packaging/debian" "$tree/debian"
	local date file name build
	# apt and Ansible skip a package with the same version as the installed one, so append the commit time.
	build=$(TZ=UTC0 git -c safe.directory="$root" -C "$root" log -1 --date=format-local:%Y%m%d%H%M%S --format=+git%cd 2>/dev/null || true)
	date=$(git -C "$root" log -1 --format=%cD 2>/dev/null || date -R)
	printf 'hekafs (%s) unstable; urgency=medium\n\n  * See CHANGELOG.md.\n\n -- The HekaFS developers <packages@hekafs.invalid>  %s\n' "$version$build" "$date" >"$tree/debian/changelog"
	{
		cat "$tree/debian/copyright.head"
		for file in "$app"/node_modules/{*,@*/*}/package.json; do
			[ -e "$file" ] || continue
			name=${file#"$app/node_modules/"}
			node -e '
				const [file, path] = process.argv.slice(1), p = require(file);
				const who = typeof p.author === "string" ? p.author : (p.author?.name ?? "its authors");
				console.log(`\nFiles: app/node_modules/${path}/*\nCopyright: ${who}\nLicense: ${p.license}\n The text is in /usr/lib/hekafs/node_modules/${path}.`);
			' "$file" "${name%/package.json}"
		done
		printf '\nFiles: app/bin/*\nCopyright: the Node.js contributors\nLicense: MIT-and-others\n The text is in /usr/lib/hekafs/bin/LICENSE.node.\n'
	} >"$tree/debian/copyright"
	rm "$tree/debian/copyright.head"
}

gather_app
write_code_caches
cp -R "$root/packaging" "$tree/packaging"
rm -rf "$tree"/packaging/{debian,node,install-units}
cp -R "$root/docs" "$root/examples" "$root/README.md" "$root/dist/man" "$root/dist/completion" "$tree"
cp "$root/CHANGELOG.md" "$tree/docs"
# hekafs.conf names this link. A change of that file would make dpkg prompt during an upgrade.
ln -s reference/INTERFACE.md "$tree/docs"
write_debian_files
# debhelper's names for the units that it enables and starts.
mv "$tree/packaging/systemd/hekafsd.service" "$tree/debian/hekafs.hekafsd.service"
mv "$tree/packaging/systemd/etc-hekafs.mount" "$tree/debian/hekafs.etc-hekafs.mount"
mv "$tree/packaging/systemd/hekafs-follower.service" "$tree/debian"
(cd "$tree" && dpkg-buildpackage --host-arch "$architecture" -b -us -uc -tc >"$work/log" 2>&1) || {
	tail -n 40 "$work/log" >&2
	fail "dpkg-buildpackage failed" "Its last messages are above." 1
}
mkdir -p "$root/dist/deb"
for name in hekafs-follower hekafs; do
	mv "$work/$name"_*.deb "$root/dist/deb/${name}_${version}_$architecture.deb"
	say "$root/dist/deb/${name}_${version}_$architecture.deb"
done
