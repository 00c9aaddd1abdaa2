#!/bin/sh
# git 2.39.5: if close(2) of a checked-out file fails, git removes the file and writes it again. It ignores the second
# failure, prints nothing and exits with 0. With core.autocrlf, it writes the file once and ignores that failure.
# Network and FUSE filesystems report failed writes at close(2); strace injects the error here.
#
# Output seen:
#   core.autocrlf=false: created 2, exit code 0, output ""
#   core.autocrlf=true: created 1, exit code 0, output ""
set -eu
scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT
cd "$scratch"
apt-get -qq -o APT::Sandbox::User=root download git=1:2.39.5-0+deb12u3 strace=6.1-0.1 libunwind8=1.6.2-3
for package in *.deb; do dpkg-deb -x "$package" root; done
LD_LIBRARY_PATH=$(echo "$scratch"/root/usr/lib/*-linux-gnu)
export LD_LIBRARY_PATH PATH="$scratch/root/usr/bin:$PATH" GIT_CONFIG_GLOBAL=/dev/null GIT_CONFIG_NOSYSTEM=1

git init -q --template= tree
cd tree
echo 'port = 80' >app.conf
git add app.conf

expect() {
	rm app.conf
	code=0
	output=$(strace -o ../trace -P app.conf -P "$(pwd -P)/app.conf" -e inject=close:error=EDQUOT \
		git -c "core.autocrlf=$1" checkout -- app.conf 2>&1) || code=$?
	seen="created $(grep -c O_CREAT ../trace), exit code $code, output \"$output\""
	echo "core.autocrlf=$1: $seen"
	grep -q INJECTED ../trace || { echo 'not tested: no error was injected' && exit 2; }
	[ "$seen" = "created $2, exit code 0, output \"\"" ] || { echo 'the behaviour has changed' && exit 1; }
}
expect false 2
expect true 1
