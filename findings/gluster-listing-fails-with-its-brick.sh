#!/bin/bash
# A process has read the first entry of a directory when the brick that serves the listing stops. The other two bricks
# have quorum and the same names, but readdir(3) fails: AFR chooses another brick only at offset 0. The same stream works
# again after rewinddir(3). The loss of a brick that does not serve the listing has no effect.
#
# Version:  GlusterFS 10.3 (Debian 12).
# Expected: a listing survives the loss of any one of three bricks.
# Seen:     "without brick 3: complete; without brick 1: EBADFD; after rewinddir: complete".
#
# Requires root (namespaces, FUSE). Exits with 0 if the behaviour still reproduces.
set -euo pipefail

if [ "${1-}" != inside ]; then
	work=$(mktemp -d)
	trap 'rm -rf "$work"' EXIT
	trap 'exit 1' HUP INT TERM
	mkdir "$work"/{packages,root}
	cd "$work/packages"
	timeout 120 apt-get -qq -o APT::Sandbox::User=root download libaio1 libtirpc3 \
		{glusterfs-client,glusterfs-common,libgfrpc0,libgfxdr0,libglusterfs0}=10.3-5
	for package in *.deb; do dpkg -x "$package" "$work/root"; done
	cd "$OLDPWD"
	# All processes and mounts are destroyed with these namespaces; the only network interface is loopback.
	timeout -s KILL 300 unshare --mount --net --pid --fork --kill-child --mount-proc bash "$0" inside "$work" || exit
	exit
fi

cd "$2"
# GlusterFS loads its translators from under /usr.
mount -t overlay -o "lowerdir=$PWD/root/usr:/usr" overlay /usr
LD_LIBRARY_PATH=$(echo "$PWD"/root/lib/*-linux-gnu)
export LD_LIBRARY_PATH
mount -t tmpfs tmpfs /run
ip link set lo up
mkdir -p brick{1,2,3}/.glusterfs/indices mount /run/gluster

for n in 1 2 3; do
	cat >brick$n.vol <<END
volume posix
    type storage/posix
    option directory $PWD/brick$n
    option health-check-interval 0
end-volume
volume locks
    type features/locks
    subvolumes posix
end-volume
volume brick
    type features/index
    option index-base $PWD/brick$n/.glusterfs/indices
    option xattrop-dirty-watchlist trusted.afr.dirty
    option xattrop-pending-watchlist trusted.afr.client
    subvolumes locks
end-volume
volume server
    type protocol/server
    option transport-type tcp
    option transport.socket.listen-port 2410$n
    option auth.addr.brick.allow 127.0.0.1
    subvolumes brick
end-volume
END
	cat <<END
volume client$n
    type protocol/client
    option transport-type tcp
    option remote-host 127.0.0.1
    option remote-port 2410$n
    option remote-subvolume brick
end-volume
END
done >clients.vol
replicated() { # replicated OPTION…
	cat clients.vol
	echo 'volume replicate'
	echo '    type cluster/replicate'
	printf '    option %s\n' 'afr-pending-xattr client1,client2,client3' 'quorum-type auto' "$@"
	echo '    subvolumes client1 client2 client3'
	echo 'end-volume'
}
# These options only determine which brick serves the listing.
replicated 'choose-local off' 'read-subvolume-index 0' >client.vol

# Retries a command until it succeeds, for at most 60 s.
await() {
	local end=$((SECONDS + 60))
	until "$@" 2>/dev/null; do
		if [ $SECONDS -ge $end ]; then
			echo "Not as described: not within a minute: $*"
			exit 1
		fi
		sleep 0.02
	done
}
start_brick() { glusterfsd -f "brick$1.vol" -p "$PWD/brick$1.pid" -l "$PWD/brick$1.log"; }
stop_brick() {
	kill "$(cat "brick$1.pid")"
	await is_gone "$(cat "brick$1.pid")"
}
is_gone() { ! kill -0 "$1"; }
# Checks which servers a mount is connected to; 011 means the last two.
is_connected() { [ "$(sed -n 's/^child_up.* = //p' "$1/.meta/graphs/active/replicate/private" | tr -d '\n')" = "$2" ]; }

cat >list.pl <<'END'
# Usage: list.pl BRICK CONNECTED. Stops the brick after the first entry of a listing.
my ($brick, $connected) = @ARGV;
opendir my $directory, 'mount/directory' or die "opendir: $!";
sub finish_listing {
	my ($count) = @_;
	while (1) {
		$! = 0;
		last unless defined readdir $directory;
		$count++;
	}
	return $!{EBADFD} ? 'EBADFD' : "$!" if $!;
	# The count includes the two dot entries.
	return $count == 302 ? 'complete' : "$count entries";
}
defined readdir $directory or die "readdir: $!";
system('bash', '-c', "stop_brick $brick && await is_connected mount $connected") == 0 or die 'the brick is still connected';
my $result = finish_listing(1);
print "without brick $brick: $result";
exit if $result eq 'complete';
rewinddir $directory;
print '; after rewinddir: ', finish_listing(0);
END
export -f await stop_brick is_gone is_connected

for n in 1 2 3; do start_brick $n; done
glusterfs -f client.vol -l "$PWD/mount.log" mount
await is_connected mount 111
mkdir mount/directory
# The names exceed the C library's buffer of 32 KiB, so a listing takes several requests.
seq -f 'mount/directory/%0200g' 300 | xargs touch

seen=$(perl list.pl 3 110)
start_brick 3
await is_connected mount 111
seen+="; $(perl list.pl 1 011)"
glusterfsd --version | head -n 1
echo "$seen"
if [ "$seen" != 'without brick 3: complete; without brick 1: EBADFD; after rewinddir: complete' ]; then
	echo 'CHANGED: the listings are not as described.'
	exit 1
fi
echo 'As described: a listing fails with its brick, although the volume has quorum.'
