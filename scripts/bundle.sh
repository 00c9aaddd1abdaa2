#!/bin/bash
# bundle.sh: bundles the output of tsc into dist/bin, with one file per program, thread and dynamic import. Part of
# the build (ADR-0030).
set -eu
export LC_ALL=C.UTF-8
cd "$(dirname "$(readlink -f "${BASH_SOURCE[0]}")")/.."

# Modules look for these entry points next to their own file, and all end up in dist/bin, so the base names must be
# unique.
entries=(
	daemon/hekafsd cli/hfs-config cli/doctor/try-xattr
	system/subprocess/launcher-process overlay/plugins/runner-process overlay/inotify/replay-process repair/scrub/scrub-process repair/seed/seed-process
	overlay/serving-thread overlay/generations/root-thread
)
entries=("${entries[@]/%/.js}")

# Bundled CommonJS modules need require().
require="import {createRequire as requireFrom} from 'node:module'; const require = requireFrom(import.meta.url);"

# koffi stays external, because it loads its native addon from its package. The native addon of msgpackr is optional,
# and its loader would pull child_process and its dependencies into every thread.
bundle() {
	node_modules/.bin/esbuild "$@" --bundle --splitting --format=esm --platform=node --target=node20.19 --log-level=warning \
		--external:koffi --alias:msgpackr=msgpackr/pack "--banner:js=$require" --entry-names='[name]' --out-extension:.js=.mjs
}

rm -rf dist/bin.new
# Chunks that all programs share would make each of them parse the others' code at startup.
for entry in "${entries[@]}"; do bundle "dist/src/$entry" --outdir=dist/bin.new; done
# A single character beyond Latin-1 makes V8 store the whole file with two bytes per character, in every thread. Strip
# them from comments.
sed -i -E '/^ *(\/\*|\*|\/\/)/s/[^\x00-\x7F]/-/g' dist/bin.new/*.mjs
if grep -nP '[^\x00-\xFF]' dist/bin.new/*.mjs; then
	echo 'bundle.sh: write these characters as escapes' >&2
	exit 1
fi

# libuv reads its pool size once, and loading an ES module already starts the pool. So the entry points are CommonJS
# (ADR-0086).
echo '{"type": "commonjs"}' >dist/bin.new/package.json
cat >dist/bin.new/hekafsd.js <<'END'
#!/usr/bin/env node
// Calls that hang on a mount can occupy about 20 threads, and DNS lookups half of the pool. The first call starts the pool; subprocesses must not inherit its size.
process.env.UV_THREADPOOL_SIZE = '48';
require('node:fs').access('/', () => undefined);
delete process.env.UV_THREADPOOL_SIZE;
import('./hekafsd.mjs');
END
cat >dist/bin.new/hfs-config.js <<'END'
#!/usr/bin/env node
// Node's exit code for an unsettled top-level await. It applies unless the program sets its own.
process.exitCode = 13;
import('./hfs-config.mjs');
END
chmod +x dist/bin.new/{hekafsd,hfs-config}.js
rm -rf dist/bin
mv dist/bin.new dist/bin

# Native tests start this overlay more than a hundred times. It shares hekafsd's thread bundles.
bundle dist/native-tests/support/overlay/overlay-process.js --outdir=dist/native-tests/bin
ln -sfr dist/bin/{serving-thread,root-thread,replay-process}.mjs dist/native-tests/bin/
