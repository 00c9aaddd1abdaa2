/** Describes a tree completely enough to compare a restored state with the original. */

/**
 * A shell script that lists the tree at $1: types, names, owners, modes, link counts, targets, contents and extended
 * attributes. Times are left out.
 */
export const LIST_TREE = String.raw`cd "$1" && exec python3 -c '
import hashlib, os, stat
def visit(path):
    s = os.lstat(path)
    extra = ""
    if stat.S_ISREG(s.st_mode): extra = (s.st_nlink, s.st_size, hashlib.md5(open(path, "rb").read()).hexdigest())
    if stat.S_ISLNK(s.st_mode): extra = os.readlink(path)
    names = sorted(os.listxattr(path)) if stat.S_ISREG(s.st_mode) or stat.S_ISDIR(s.st_mode) else []
    print(path, oct(s.st_mode), s.st_uid, s.st_gid, extra, [(n, os.getxattr(path, n)) for n in names])
    if stat.S_ISDIR(s.st_mode):
        for name in sorted(os.listdir(path)):
            if (path, name) != (b".", b".hekafs"): visit(path + b"/" + name)
visit(b".")'`;

/**
 * A shell script that makes $3 random changes in the tree at $1, with the seed $2. It uses few names, so that the
 * changes of different runs meet. Requests that fail are part of the test.
 */
export const CHANGE_RANDOMLY = String.raw`cd "$1" && exec python3 -c '
import os, random, shutil, sys
r = random.Random(sys.argv[1])
def path(): return b"/".join([r.choice([b"d", b"e"]) for _ in range(r.choice([0, 0, 1, 1, 2]))] + [r.choice([b"a", b"b", b"c \x85\xff", b"d", b"e"])])
def file():
    p = path()
    if os.path.realpath(p) != os.path.abspath(p): raise OSError()
    return p
def data(): return r.randbytes(r.choice([0, 5, 50, 900, 3000, 70000, 700000]))
def write(p, mode):
    with open(p, mode) as f: f.write(data())
def patch():
    with open(file(), "r+b") as f: f.seek(r.randrange(5000)); f.write(b"patch"); r.random() < .3 and f.truncate(r.randrange(9000))
def replace():
    p = path(); write(p + b".new", "wb"); os.rename(p + b".new", p)
changes = [
    lambda: write(file(), "wb"), lambda: write(file(), "wb"), lambda: write(file(), "ab"), lambda: write(file(), "ab"), patch, replace,
    lambda: os.mkdir(path()), lambda: os.makedirs(r.choice([b"d/d", b"d/e", b"e/d"])), lambda: os.rmdir(path()), lambda: os.unlink(path()),
    lambda: r.random() < .3 and shutil.rmtree(path()), lambda: os.rename(path(), path()), lambda: os.rename(path(), path()),
    lambda: os.symlink(b"missing/" + path(), path()), lambda: os.link(file(), path()), lambda: os.truncate(file(), r.randrange(4000)),
    lambda: os.chmod(file(), r.choice([0o600, 0o644, 0o2750, 0o4755])), lambda: os.lchown(path(), r.randrange(3), r.randrange(3)),
    lambda: os.setxattr(file(), r.choice(["user.x", "user.y"]), r.randbytes(4)), lambda: os.removexattr(file(), "user.x"),
]
for _ in range(int(sys.argv[2])):
    try: r.choice(changes)()
    except OSError: pass' "$2" "$3"`;
