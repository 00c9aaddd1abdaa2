#!/bin/bash
# bench.sh [ARGUMENT]...: builds this clone, and runs the benchmark on the Node.js that the package ships (npm run bench).
set -eu
root=$(cd "$(dirname "$(readlink -f "${BASH_SOURCE[0]}")")/.." && pwd)
. "$root/scripts/install.sh"

provide_node
build >&2 || fail "the build failed" "The compiler's messages are above." 1
install_pinned_node >&2
PATH=${pinned_node%/*}:$PATH
# The package has the same code caches (package.sh).
rm -f "$root"/dist/bin/*."$(node --version)"-*.cache
node "$root/dist/bin/code-cache.cjs" "$root"/dist/bin/hfs-{config,follow,status}.*.bundle.js
exec node "$root/dist/bench/run.js" "$@"
