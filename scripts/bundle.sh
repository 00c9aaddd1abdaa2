#!/bin/bash
# bundle.sh: makes dist/bin from what tsc has made: one file for each program and each thread, and what they share. Part of the build. (ADR-0059)
set -eu
export LC_ALL=C.UTF-8
cd "$(dirname "$(readlink -f "${BASH_SOURCE[0]}")")/.."

# A module that starts one of these looks for it beside its own file, which is here, too. So all have names of their own.
entries=(
	daemon/hekafsd cli/hfs-config doctor/try-xattr
	subprocess/launcher-process plugins/runner-process inotify/replay-process
	overlay/serving-thread overlay/generations/root-thread
)
entries=("${entries[@]/%/.js}")

# Modules that are written in CommonJS call it.
require="import {createRequire as requireFrom} from 'node:module'; const require = requireFrom(import.meta.url);"

# koffi stays a package: it loads its native part from there. That of msgpackr is optional, and looking for it takes child_process and
# all that belongs to it along, into each thread.
bundle() {
	node_modules/.bin/esbuild "$@" --bundle --splitting --format=esm --platform=node --target=node20.19 --log-level=warning \
		--external:koffi --alias:msgpackr=msgpackr/pack "--banner:js=$require" --entry-names='[name]' --out-extension:.js=.mjs
}

rm -rf dist/bin.new
bundle "${entries[@]/#/dist/src/}" --outdir=dist/bin.new
# One character beyond Latin-1, and V8 keeps all of a file with two bytes for each: in every thread that loads it. Comments have them.
sed -i -E '/^ *(\/\*|\*|\/\/)/s/[^\x00-\x7F]/-/g' dist/bin.new/*.mjs
if grep -nP '[^\x00-\xFF]' dist/bin.new/*.mjs; then
	echo 'bundle.sh: write these characters as escapes' >&2
	exit 1
fi

# libuv reads the size of its pool once, and Node uses the pool to load an ES module. So the commands begin as CommonJS. (ADR-0086)
echo '{"type": "commonjs"}' >dist/bin.new/package.json
cat >dist/bin.new/hekafsd.js <<'END'
#!/usr/bin/env node
// Calls that hang in a mount can take some 20 threads, and name lookups half of all. The first call starts the pool; no other program is to get its size.
process.env.UV_THREADPOOL_SIZE = '48';
require('node:fs').access('/', () => undefined);
delete process.env.UV_THREADPOOL_SIZE;
import('./hekafsd.mjs');
END
cat >dist/bin.new/hfs-config.js <<'END'
#!/usr/bin/env node
// As Node ends a module that waits for what can't come any more. Until it has set a code, that is no success.
process.exitCode = 13;
import('./hfs-config.mjs');
END
chmod +x dist/bin.new/{hekafsd,hfs-config}.js
rm -rf dist/bin
mv dist/bin.new dist/bin

# Native tests start this overlay more than a hundred times. Its threads are those of hekafsd.
bundle dist/native-tests/support/overlay-process.js --outdir=dist/native-tests/bin
ln -sfr dist/bin/{serving-thread,root-thread,replay-process}.mjs dist/native-tests/bin/
