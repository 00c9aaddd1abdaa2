#!/bin/bash
# coverage.sh DIR: checks that the files without I/O have 100 % line coverage in the V8 coverage data in DIR
# (NODE_V8_COVERAGE).
set -eu
cd "$(dirname "$0")/.."
shopt -s globstar
pure=(
	src/membership/*.ts src/fuse/wire/**/*.ts src/gluster/volfile*.ts
	src/cli/doctor/{commands,diagnose,examine-*,finding,mask}.ts
)
include=()
for source in "${pure[@]}"; do
	compiled=dist/${source%.ts}.js
	# Skip files that contain only types and therefore no executable code.
	grep -qvE '^[[:space:]]*(//.*|/?\*.*|export \{\};|)$' "$compiled" && include+=(--include "$source")
done
exec npx c8 report --temp-directory "$1" --all --exclude-after-remap "${include[@]}" \
	--check-coverage --lines 100 --functions 0 --branches 0 --statements 0 --reporter text
