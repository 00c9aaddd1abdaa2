#!/bin/bash
# A GlusterFS brick can mistake a new directory for a symbolic link if one client looks it up by gfid while another creates
# it. The self-heal daemon performs such lookups while it populates a brick. mkdir(2) succeeds and the directory is correct
# on disk, but root gets EPERM for every name in it, from every client, until the brick is restarted.
#
# Version:  GlusterFS 10.3 (Debian 12).
# Expected: a file can be created in each new directory.
# Seen:     on a slow disk, EPERM within a few hundred directories, and "parent type not directory (3)" in the brick's log;
#           no error after a restart.
#
# Requires root (namespaces, FUSE, ptrace) and python3. Exits with 0 if the behaviour still reproduces.
set -euo pipefail

if [ "${1-}" != inside ]; then
	work=$(mktemp -d)
	trap 'rm -rf "$work"' EXIT
	trap 'exit 1' HUP INT TERM
	mkdir "$work"/{packages,root}
	cd "$work/packages"
	timeout 120 apt-get -qq -o APT::Sandbox::User=root download libaio1 libtirpc3 libunwind8 strace=6.1-0.1 \
		{glusterfs-client,glusterfs-common,libgfrpc0,libgfxdr0,libglusterfs0}=10.3-5
	for package in *.deb; do dpkg -x "$package" "$work/root"; done
	cd "$OLDPWD"
	# All processes and mounts are destroyed with these namespaces; the only network interface is loopback.
	timeout -s KILL 400 unshare --mount --net --pid --fork --kill-child --mount-proc bash "$0" inside "$work" || exit
	exit
fi

cd "$2"
# GlusterFS loads its translators from under /usr.
mount -t overlay -o "lowerdir=$PWD/root/usr:/usr" overlay /usr
LD_LIBRARY_PATH=$(echo "$PWD"/root/lib/*-linux-gnu)
export LD_LIBRARY_PATH
mount -t tmpfs tmpfs /run
ip link set lo up
mkdir /run/gluster

cat >try.py <<'END'
"""Makes directories through one mount while each is looked for by its gfid through the other. Prints the first that takes no file."""
import multiprocessing, os, stat, struct, uuid

gfids = [str(uuid.uuid4()) for _ in range(1000)]
wanted = multiprocessing.Value('i', 0, lock=False)

def look():
    while True:
        os.path.lexists(f'other/.gfid/{gfids[wanted.value]}')

for _ in range(4):
    multiprocessing.get_context('fork').Process(target=look, daemon=True).start()
for wanted.value, gfid in enumerate(gfids):
    name = str(wanted.value)
    # mkdir with a gfid that is known beforehand, as a heal does it.
    request = struct.pack(f'!II37sI{len(name) + 1}sII', 0, 0, gfid.encode(), stat.S_IFDIR | 0o755, name.encode(), 0o755, 0)
    os.setxattr('one', 'glusterfs.gfid.newfile', request)
    try:
        open(f'one/{name}/file', 'w').close()
    except PermissionError:
        print(name)
        break
END

volume() { # volume NAME TYPE SUBVOLUMES OPTION…
	printf 'volume %s\n    type %s\n' "$1" "$2"
	[ $# -le 3 ] || printf '    option %s\n' "${@:4}"
	[ -z "$3" ] || echo "    subvolumes $3"
	echo end-volume
}

mkdir -p brick/.glusterfs one other
{
	volume posix storage/posix '' "directory $PWD/brick" 'health-check-interval 0'
	volume locks features/locks posix
	volume brick performance/io-threads locks
	volume server protocol/server brick 'transport-type tcp' 'transport.socket.listen-port 24100' 'auth.addr.brick.allow 127.0.0.1'
} >brick.vol
volume client protocol/client '' 'transport-type tcp' 'remote-host 127.0.0.1' 'remote-port 24100' 'remote-subvolume brick' >client.vol

start_brick() { glusterfsd -f brick.vol -p "$PWD/brick.pid" -l "$PWD/brick.log"; }
# Prints the result of creating a file in the directory from a new client with empty caches.
new_client() { # new_client MOUNT DIRECTORY
	mkdir "$1"
	glusterfs -f client.vol -l "$PWD/$1.log" "$1"
	LC_ALL=C touch "$1/$2/file" 2>&1 && echo made || true
}

start_brick
for mount in one other; do glusterfs -f client.vol -l "$PWD/$mount.log" --aux-gfid-mount $mount; done
# Simulate a slow disk: delay stat by 5 ms and symlink by 50 ms. On a fast disk the race window lasts microseconds.
strace -qf -o /dev/null -e trace=%%stat,/symlink -e inject=%%stat:delay_exit=5000 -e inject=/symlink:delay_exit=50000 \
	-p "$(cat brick.pid)" &
found=$(python3 try.py)
kill $!
wait $! || true

glusterfsd --version | head -n 1
if [ -z "$found" ]; then
	echo "CHANGED: each directory has taken a file."
	exit 1
fi
before=$(new_client before "$found")
said=$(grep -om1 'parent type not directory ([0-9]*)' brick.log || true)
kill "$(cat brick.pid)"
# The brick holds a lock on its pid file for as long as it runs.
python3 -c "import fcntl; fcntl.lockf(open('brick.pid', 'a'), fcntl.LOCK_EX)"
while [ -n "$(ss -Hltn 'sport = :24100')" ]; do sleep 0.1; done
start_brick
after=$(new_client after "$found")

echo "directory $found, on the disk a $(stat -c %F "brick/$found"); the brick's log: $said"
echo "a new client: $before"
echo "after a restart of the brick: $after"
if [[ $before != *'Operation not permitted' || -z $said || $after != made ]]; then
	echo "CHANGED: the error is another one, or does not last until the restart."
	exit 1
fi
echo "As described: the brick takes a directory for a symbolic link until it is restarted."
