"""fill-brick.py FILES TIME_S: writes the tree of workloads.ts directly into this host's brick, with gfids and handles.

Equal arguments give identical bricks. Through a mount, 20,000 files would take a quarter of an hour.
"""
import glob, hashlib, os, struct, sys, uuid

os.chdir(glob.glob('/var/lib/hekafs/bricks/*/.glusterfs/..')[0])
count, time = map(int, sys.argv[1:])


def add_gfid(path):
    gfid = uuid.uuid5(uuid.NAMESPACE_URL, path)
    os.setxattr(path, 'trusted.gfid', gfid.bytes)
    os.setxattr(path, 'trusted.glusterfs.mdata', struct.pack('>BQ6Q', 1, 0, *3 * (time, 0)))
    handle = f'{gfid.hex[:2]}/{gfid.hex[2:4]}/{gfid}'
    os.makedirs(f'.glusterfs/{handle[:5]}', 0o700, True)
    return handle


def add_directory(path, parent):
    os.mkdir(path)
    handle = add_gfid(path)
    os.symlink(f'../../{parent}/{os.path.basename(path)}', f'.glusterfs/{handle}')
    return handle


tree = add_directory('tree', f'00/00/{uuid.UUID(int=1)}')
for n in range(count):
    if n % 100 == 0:
        add_directory(f'tree/{n // 100}', tree)
    with open(path := f'tree/{n // 100}/{n % 100}', 'w') as file:
        file.write(hashlib.shake_128(path.encode()).hexdigest(512))
    os.link(path, f'.glusterfs/{add_gfid(path)}')
