#!/bin/bash
# bundle.sh: bundles the output of tsc into dist/bin, with one CommonJS file per program and thread. Part of the build
# (ADR-0030).
set -eu
export LC_ALL=C.UTF-8
cd "$(dirname "$(readlink -f "${BASH_SOURCE[0]}")")/.."
out=dist/bin.new

# Modules look for these entry points next to their own file, and all end up in dist/bin, so the base names must be
# unique. The large ones get a code cache.
cached=(daemon/hekafsd cli/hfs-config cli/hfs-follow cli/hfs-render cli/hfs-status overlay/serving-thread overlay/generations/root-thread)
processes=(
	cli/doctor/try-xattr cli/lock/lock-supervisor-process
	system/subprocess/{launcher,supervisor}-process deploy/plugins/runner-process overlay/inotify/replay-process repair/brick-process
)
threads=(store/mirror/batch-thread gluster/blame-thread)

# The first statement of every process. It matters if Node.js was started by hand or by release 0.6.0, and so without the
# flag of launch.sh. A listener replaces Node.js' handler, which may already have opened the inspector, or be about to.
no_inspector="if (!process.execArgv.includes('--disable-sigusr1')) {
	process.on('SIGUSR1', () => undefined);
	const close = () => process.features.inspector && require('node:inspector').close();
	if (!/--inspect/.test([process.execArgv, process.env.NODE_OPTIONS])) close(), setImmediate(close);
}"

# koffi stays external, because it loads its native addon from its package. The native addon of msgpackr is optional,
# and its loader would pull child_process and its dependencies into every thread.
bundle() {
	node_modules/.bin/esbuild "$@" --bundle --platform=node --target=node26 --log-level=warning --external:koffi --alias:msgpackr=msgpackr/pack
}

# Each thread keeps its source text in memory, and a third of that would be comments and indentation. Names are kept for
# stack traces.
bundle_entries() { # bundle_entries NAME-PATTERN FIRST-STATEMENT ENTRY...
	local entries=("${@:3}")
	entries=("${entries[@]/#/dist/src/}")
	bundle "${entries[@]/%/.js}" --outdir=$out --entry-names="$1" --format=cjs --minify-whitespace --line-limit=200 --define:import.meta.url=importMetaUrl \
		"--banner:js='use strict'; $2 const importMetaUrl = require('node:url').pathToFileURL(__filename).href;"
}

rm -rf $out
bundle_entries '[name]' "$no_inspector" "${processes[@]}"
bundle_entries '[name]' '' "${threads[@]}"
# The crash takeover tells builds apart by the digests in these names (src/daemon/takeover.ts).
bundle_entries '[name].[hash].bundle' '' "${cached[@]}"
# A shebang would be a syntax error where code-cache.cjs wraps the bundle in a function.
sed -i '1{/^#!/d}' $out/*.js
chmod -x $out/*.js
# A single character beyond ASCII makes Node.js store the whole file with two bytes per character, in every thread.
# esbuild does not escape those in the regular expressions of LiquidJS.
perl -CSD -pi -e 's{(?<=/\[)[\x{80}-\x{ffff}]+}{join "", map {sprintf "\\u%04x", ord} split //, $&}ge' $out/*.bundle.js
if grep -nP '[^\x00-\x7F]' $out/*.js; then
	echo 'bundle.sh: write these characters as escapes' >&2
	exit 1
fi

echo '{"type": "commonjs"}' >$out/package.json
# npm links to these two files. Their first lines are for sh, and Node.js reads them as strings and comments. `env -S` could
# pass the flag, but BusyBox lacks it. A Node.js that rejects the flag only has to print the message.
tee $out/hekafsd.js >$out/hfs-config.js <<'END'
#!/bin/sh
':' //; trap '' USR1; node --disable-sigusr1 --version >/dev/null 2>&1 || exec node "$0" "$@"
':' //; set -- node "$0" "$@"; . "$(dirname "$(readlink -f "$0")")/launch.sh"
// An older Node.js would stop at the first syntax that it does not know.
if (parseInt(process.versions.node) < 26) {
	console.error(`HekaFS needs Node.js 26 or newer; ${process.execPath} is ${process.version}.`);
	process.exit(7);
}
END
echo "$no_inspector" | tee -a $out/{hekafsd,hfs-config,hfs-follow,hfs-render}.js >$out/hfs-status.js
echo "if (process.env.HEKAFS_NOHUP) process.on('SIGHUP', () => undefined);" | tee -a $out/hekafsd.js >>$out/hfs-config.js
cat >>$out/hekafsd.js <<'END'
// Calls that hang on a mount can occupy about 20 threads, and DNS lookups half of the pool. The first call starts the pool; subprocesses must not inherit its size.
process.env.UV_THREADPOOL_SIZE = '48';
require('node:fs').access('/', () => undefined);
delete process.env.UV_THREADPOOL_SIZE;
// After a reload, being killed while loading would leave a dead mount (ADR-0080). The bundle's listener gets the signal.
if (process.env.HEKAFS_LEFT !== undefined) for (const signal of ['SIGTERM', 'SIGINT']) process.on(signal, () => undefined);
END
cat >>$out/hfs-config.js <<'END'
// Applies if the event loop drains before the command has ended, as Node does for an unsettled top-level await.
process.exitCode = 13;
const mayUseGrant = 'HEKAFS_GRANT' in process.env || 'HEKAFS_GRANT_FILE' in process.env || process.argv.some(each => /^(--grant|--help|-h)/.test(each));
if (process.argv[2] === 'status' && !mayUseGrant) return require('./hfs-status.js');
if (process.argv[2] === 'render') return require('./hfs-render.js');
if (process.argv[2] === 'follow') return require('./hfs-follow.js');
END
chmod +x $out/{hekafsd,hfs-config}.js
# Between an upgrade and the reload, the running hekafsd starts its further workers from the new files. Such a worker would
# misread the shared tables, and one that exits would count as a crash. So it waits, and the pool stays as it is.
worker_bundle=$(basename $out/serving-thread.*.bundle.js)
declare_build="require('node:worker_threads').setEnvironmentData('hekafs-build', '$worker_bundle');"
echo "$declare_build" >>$out/hekafsd.js
echo "if (require('node:worker_threads').getEnvironmentData('hekafs-build') !== '$worker_bundle') return setInterval(() => undefined, 2 ** 30);" >$out/serving-thread.js
# The code cache would cost a follower 6 MiB for as long as it runs.
echo "if (!process.argv.includes('--once')) return require('./$(basename $out/hfs-follow.*.bundle.js)');" >>$out/hfs-follow.js
for file in "$out"/*.bundle.js; do
	name=${file##*/}
	echo "require('./code-cache.cjs').run(\`\${__dirname}/$name\`);" >>"$out/${name%%.*}.js"
done
cp scripts/{code-cache.cjs,launch.sh} $out
node $out/code-cache.cjs $out/*.bundle.js
rm -rf dist/bin
mv $out dist/bin

# Native tests start this overlay more than a hundred times. It shares hekafsd's thread bundles, and stays an ES module
# for its top-level await. Its CommonJS dependencies need require().
rm -rf dist/native-tests/bin
bundle dist/native-tests/support/overlay/overlay-process.js --outdir=dist/native-tests/bin --format=esm \
	"--banner:js=import {createRequire as requireFrom} from 'node:module'; const require = requireFrom(import.meta.url); $declare_build"
ln -sfr dist/bin/{serving-thread,root-thread,replay-process}.js dist/native-tests/bin/
