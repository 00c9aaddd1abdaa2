# shellcheck shell=sh
# Starts hekafsd or hfs_config, however they were installed. Sourced with the arguments NODE SCRIPT ARGUMENT...
# scripts/bundle.sh copies this file to dist/bin.

# Node.js resets an ignored SIGHUP before any script can see it. A shell cannot trap a signal that it inherited as ignored.
export HEKAFS_NOHUP=1
trap 'unset HEKAFS_NOHUP' HUP
kill -HUP $$
trap - HUP

# SIGUSR1 must neither end the process nor open Node.js' inspector. In NODE_OPTIONS, the flag would reach users' programs.
trap '' USR1
hekafs_node=$1
shift
exec "$hekafs_node" --disable-sigusr1 "$@"
