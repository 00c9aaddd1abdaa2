"""Uses one directory through two nodes, NEAR and FAR, and prints the result as JSON.

two-nodes.py noreplace NEAR FAR ROUNDS
    Races RENAME_NOREPLACE against each way to create its target. Prints the races with an impossible outcome: [].
two-nodes.py pages NEAR FAR
    Changes files through FAR that are open and mapped in NEAR. Prints those that stay old for sendfile or mmap: [].
two-nodes.py wal NEAR FAR WAIT_FOR_ERROR
    Uses an SQLite database in WAL mode on both nodes. Prints what each step has found.
two-nodes.py readers NEAR FAR READS
    Reads an open file in NEAR with two threads while it is overwritten through FAR. Prints the number of stale reads.
"""
import ctypes, errno, json, mmap, os, re, signal, subprocess, sys, threading, time

AT_FDCWD, RENAME_NOREPLACE = -100, 1
libc = ctypes.CDLL(None, use_errno=True)


def write(path, data, flags=os.O_CREAT | os.O_TRUNC):
    fd = os.open(path, os.O_WRONLY | flags, 0o644)
    os.write(fd, data)
    os.close(fd)


def rename_noreplace(old, new):
    if libc.renameat2(AT_FDCWD, old.encode(), AT_FDCWD, new.encode(), RENAME_NOREPLACE) < 0:
        raise OSError(ctypes.get_errno(), 'renameat2')


def race(first, second, delay_s):
    """Runs two calls concurrently, the second one later. Returns the name of each error, or None."""
    errors = [None, None]

    def attempt(i, call):
        time.sleep(i * delay_s)
        try:
            call()
        except OSError as error:
            errors[i] = errno.errorcode[error.errno]

    threads = [threading.Thread(target=attempt, args=each) for each in enumerate((first, second))]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    return errors


def noreplace(near, far, rounds):
    make = {'file': lambda path: os.mknod(path), 'symlink': lambda path: os.symlink('x', path), 'directory': os.mkdir}
    rivals = [
        ('file', 'NOREPLACE', rename_noreplace),
        ('directory', 'NOREPLACE', rename_noreplace),
        ('file', 'O_EXCL', lambda own, target: write(target, b'', os.O_CREAT | os.O_EXCL)),
        ('symlink', 'symlink', lambda own, target: os.symlink('y', target)),
        ('directory', 'mkdir', lambda own, target: os.mkdir(target)),
        ('file', 'link', os.link),
        ('file', 'rename', os.rename),
    ]
    wrong = []
    for n in range(int(rounds)):
        for kind, name, rival in rivals:
            key = f'{kind}-{name}-{n}'
            source, own = f'{near}/a-{key}', f'{far}/b-{key}'
            make[kind](source)
            make[kind](own)
            moved, other = os.lstat(source).st_ino, os.lstat(own).st_ino
            errors = race(lambda: rename_noreplace(source, f'{near}/{key}'), lambda: rival(own, f'{far}/{key}'), n % 4 / 1000)
            found = os.path.lexists(f'{near}/{key}') and os.lstat(f'{near}/{key}').st_ino
            if name == 'rename':
                is_right = errors in ([None, None], ['EEXIST', None]) and found == other
            else:
                is_right = errors == ([None, 'EEXIST'] if found == moved else ['EEXIST', None])
            if not is_right or os.path.lexists(source) != (errors[0] is not None):
                wrong.append(f'{key}: {errors}')
        for name, second in (('one-node', near), ('two-nodes', far)):
            key = f'mv-{name}-{n}'
            write(f'{near}/a-{key}', b'a')
            write(f'{second}/b-{key}', b'b')
            commands = [['mv', '-n', f'{near}/a-{key}', f'{near}/{key}'], ['mv', '-n', f'{second}/b-{key}', f'{second}/{key}']]
            for process in [subprocess.Popen(command, stderr=subprocess.DEVNULL) for command in commands]:
                process.wait()
            left = [open(f'{near}/{each}').read() for each in os.listdir(near) if each.endswith(key)]
            if sorted(left) != ['a', 'b']:
                wrong.append(f'{key}: {left}')
    return wrong


class OpenFile:
    """Reads a file only through its page cache: read(2) and fstat(2) would make the kernel ask for attributes."""

    def __init__(self, path):
        self.fd = os.open(path, os.O_RDONLY)
        self.mapping = mmap.mmap(self.fd, 0, prot=mmap.PROT_READ)

    def shows(self, data):
        reader, writer = os.pipe()
        os.sendfile(writer, self.fd, 0, 100)
        os.close(writer)
        with open(reader, 'rb') as pipe:
            return pipe.read() == data and self.mapping[:3] == data[:3]


def pages(near, far):
    def keep_times(path, data):
        before = os.stat(path)
        write(path, data, 0)
        os.utime(path, ns=(before.st_atime_ns, before.st_mtime_ns))

    def rename_first(path, data):
        os.rename(path, path + '.moved')
        write(path + '.moved', data)

    changes = {
        'same size': (lambda path, data: write(path, data, 0), b'new text'),
        'same size and mtime': (keep_times, b'new text'),
        'shorter': (write, b'new'),
        'longer': (write, b'new and longer'),
        'truncated': (lambda path, data: os.truncate(path, len(data)), b'old'),
        'renamed': (rename_first, b'new and longer'),
        'name \udcff': (write, b'new text'),
    }
    files = {}
    for name in changes:
        write(f'{near}/{name}', b'old text')
        files[name] = OpenFile(f'{near}/{name}')
        assert files[name].shows(b'old text')
    for name, (change, data) in changes.items():
        change(f'{far}/{name}', data)
    end = time.monotonic() + 10
    while (old := [name for name in changes if not files[name].shows(changes[name][1])]) and time.monotonic() < end:
        time.sleep(0.05)
    return old


class Shell:
    """A process of sqlite3(1) that keeps a database open."""

    def __init__(self, directory):
        # SQLite resolves symbolic links, which would lead from /proc/PID/root to this machine.
        root, path = re.fullmatch(r'(/proc/\d+/root)(.*)', directory).groups()
        command = ['chroot', root, 'sqlite3', '-cmd', '.timeout 20000', f'{path}/db']
        self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)

    def send(self, sql):
        print(sql, file=self.process.stdin, flush=True)

    def query(self, sql):
        self.send(sql)
        return self.process.stdout.readline().strip()

    def insert(self):
        return self.query('insert into t values (1); select count(*) from t;')

    def close(self):
        self.process.communicate()


def wal(near, far, wait_for_error):
    first, second, remote = Shell(near), Shell(near), Shell(far)
    found = {'mode': first.query('pragma journal_mode=wal; create table t(a);')}
    found['one node'] = [first.insert(), second.insert(), first.insert()]
    if wait_for_error == 'true':
        found['error'] = remote.insert()
    # The second node retries while the first one works. It gets its turn after one process has exited and one was killed.
    remote.send('insert into t values (2); select count(*) from t;')
    found['meanwhile'] = [second.insert(), first.insert()]
    first.close()
    found['last process'] = second.insert()
    second.process.kill()
    second.close()
    found['second node'] = remote.process.stdout.readline().strip()
    remote.close()
    again = Shell(near)
    found['first node again'] = [again.insert(), again.query('pragma integrity_check;')]
    again.close()
    return found


def readers(near, far, reads):
    encode = lambda n: b'%08d' % n
    write(f'{far}/register', encode(0))
    reader, writer = os.open(f'{near}/register', os.O_RDONLY), os.open(f'{far}/register', os.O_WRONLY)
    acknowledged, stale = [0], []

    def read():
        for _ in range(int(reads) // 2):
            least = acknowledged[0]
            if int(os.pread(reader, 100, 0)) < least:
                stale.append(least)

    threads = [threading.Thread(target=read) for _ in range(2)]
    for thread in threads:
        thread.start()
    while any(thread.is_alive() for thread in threads):
        os.pwrite(writer, encode(acknowledged[0] + 1), 0)
        # Before Linux 6.13, two writes in one tick of the kernel get the same mtime.
        os.utime(writer, (0, acknowledged[0]))
        acknowledged[0] += 1
        time.sleep(0.002)
    return {'stale': len(stale), 'writes': acknowledged[0]}


signal.alarm(150)
print(json.dumps({'noreplace': noreplace, 'pages': pages, 'wal': wal, 'readers': readers}[sys.argv[1]](*sys.argv[2:])))
