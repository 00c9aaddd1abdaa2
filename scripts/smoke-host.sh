#!/bin/bash
# smoke-host.sh WORK NAME: boots a host with systemd on an overlay of this machine's root, in the caller's namespaces,
# and waits for its power-off. Writes the PID of systemd to WORK/system. Internal to smoke-cluster.sh.
set -eu
# shellcheck disable=SC2034 # smoke-root.sh reads clean.
work=$1 name=$2 clean=no
. "$(dirname "$0")/smoke-root.sh"
make_root
hostname "$name"
cp "$work/../hosts" "$root/etc/hosts"
. "$(dirname "$0")/smoke-boot.sh"
boot
echo "$system" >"$work/system"
wait "$booted"
