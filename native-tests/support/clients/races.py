"""One of several clients, on one or more nodes, that operate on the same names concurrently.

CLIENT is a unique client name, and BEGIN the start time in seconds since the Unix epoch. OTHER is DIRECTORY as seen from another node.

races.py race DIRECTORY CLIENT BEGIN ROUNDS
    Prints {kind: [rounds that this client won]}. Across all clients, each round must have exactly one winner.
races.py append DIRECTORY CLIENT BEGIN LINES
    Appends lines of different lengths to one file.
races.py replace DIRECTORY CLIENT BEGIN ROUNDS
    Locks by renaming a non-empty directory over an empty one, and unlocks by renaming its entry away. Prints the number of
    acquisitions and any unexpected errors: {"had": ROUNDS, "errors": {}}.
races.py directories DIRECTORY CLIENT BEGIN ROUNDS
    Creates the same directories as the other clients with mkdir -p, install -d and os.makedirs. Prints the failures:
    {"TOOL": [error messages]}.
races.py trees DIRECTORY CLIENT BEGIN ROUNDS
    Removes the same trees as the other clients with rm -rf. Prints the error messages: [].
races.py awaited DIRECTORY OTHER ROUNDS
    Creates directories in DIRECTORY while each is looked up continuously through OTHER. Prints the errors of mkdir: [].
races.py misled DIRECTORY OTHER ROUNDS
    Replaces a file through OTHER while it is open or cached under another name in DIRECTORY. Prints the cases that reached the old file: [].
races.py upgrade DIRECTORY OTHER ROUNDS
    Takes a shared flock on both nodes, then upgrades both concurrently. Prints how many upgrades hung: {"stuck": 0}.
"""
import errno, fcntl, json, os, signal, subprocess, sys, threading, time

SLOT_S = 0.05


def until(moment):
    time.sleep(max(0, moment - time.time() - 0.002))
    while time.time() < moment:
        pass


def won(call, *args):
    try:
        result = call(*args)
        if isinstance(result, int):
            os.close(result)
        return True
    except OSError as error:
        # ESTALE: another client took the name between two lookups.
        if error.errno not in (errno.EEXIST, errno.ENOENT, errno.ENOTEMPTY, errno.ESTALE):
            raise
        return False


def race(directory, client, begin, rounds):
    def path(name):
        return os.path.join(directory, name)

    kinds = {
        'O_EXCL': lambda n: os.open(path(f'excl{n}'), os.O_CREAT | os.O_EXCL | os.O_WRONLY, 0o644),
        'mkdir': lambda n: os.mkdir(path(f'dir{n}')),
        'symlink': lambda n: os.symlink(client, path(f'symlink{n}')),
        'link': lambda n: os.link(path(f'own-{client}'), path(f'link{n}')),
        'rename of one file': lambda n: os.rename(path(f'source{n}'), path(f'taken{n}-{client}')),
        'rename of directories to one name': lambda n: os.rename(path(f'full-{client}-{n}'), path(f'target{n}')),
        'unlink': lambda n: os.unlink(path(f'victim{n}')),
    }
    open(path(f'own-{client}'), 'w').close()
    for n in range(rounds):
        os.makedirs(path(f'full-{client}-{n}/content'))
    wins = {kind: [] for kind in kinds}
    slot = 0
    for n in range(rounds):
        for kind, call in kinds.items():
            until(begin + slot * SLOT_S)
            slot += 1
            if won(call, n):
                wins[kind].append(n)
    print(json.dumps(wins))


def append(directory, client, begin, lines):
    path = os.path.join(directory, 'log')
    until(begin)
    fd = os.open(path, os.O_CREAT | os.O_WRONLY | os.O_APPEND, 0o644)
    for n in range(lines):
        text = f'{client} {n} '
        os.write(fd, (text + 'x' * (n * 97 % 6000) + ' end\n').encode())
        if n % 10 == 9:
            os.close(fd)
            fd = os.open(path, os.O_WRONLY | os.O_APPEND)


def replace(directory, client, begin, rounds):
    os.chdir(directory)
    errors = {}

    def done(what, call, *args):
        try:
            call(*args)
            return True
        except OSError as error:
            # Another client holds the lock.
            if what == 'take' and error.errno in (errno.ENOTEMPTY, errno.EEXIST):
                return False
            # Another client took the name between two lookups.
            if what == 'take' and error.errno == errno.ESTALE:
                return False
            key = f'{what}: {errno.errorcode[error.errno]}'
            errors[key] = errors.get(key, 0) + 1
            return False

    until(begin)
    had = 0
    for n in range(rounds):
        own = f'{client}.{n}'
        os.makedirs(f'prepared.{own}/held/{own}')
        deadline = time.time() + 90
        while not done('take', os.rename, f'prepared.{own}/held', 'held'):
            if time.time() > deadline:
                errors['take: no turn for 90 s'] = 1
                print(json.dumps({'had': had, 'errors': errors}))
                return
            time.sleep(0.005)
        if done('give', os.rename, f'held/{own}', f'gone.{own}'):
            had += 1
            os.rmdir(f'gone.{own}')
        os.rmdir(f'prepared.{own}')
    print(json.dumps({'had': had, 'errors': errors}))


def directories(directory, client, begin, rounds):
    def run(*command):
        done = subprocess.run(command, capture_output=True, text=True)
        return [done.stderr] if done.returncode != 0 else []

    def makedirs(path):
        try:
            os.makedirs(path, exist_ok=True)
            return []
        except OSError as error:
            return [str(error)]

    tools = {
        'mkdir -p': lambda path: run('mkdir', '-p', path),
        'install -d': lambda path: run('install', '-d', path),
        'os.makedirs': makedirs,
    }
    failed = {tool: [] for tool in tools}
    for n in range(rounds):
        for i, (tool, make) in enumerate(tools.items()):
            until(begin + (n * len(tools) + i) * 2 * SLOT_S)
            failed[tool] += make(os.path.join(directory, f'{tool} {n}/a/b'))
    print(json.dumps(failed))


def trees(directory, client, begin, rounds):
    messages = []
    until(begin)
    for n in range(rounds):
        tree = os.path.join(directory, f'tree{n}')
        ready = os.path.join(directory, f'ready{n}')
        if client == 'client0-0':
            for place in ('a/b', 'a/c', 'd/e', 'f/g/h'):
                os.makedirs(os.path.join(tree, place))
                open(os.path.join(tree, place, 'file'), 'w').close()
            os.mkdir(ready)
        while not os.path.exists(ready):
            time.sleep(0.002)
        done = subprocess.run(['rm', '-rf', tree], capture_output=True, text=True)
        if done.returncode != 0 or done.stderr != '':
            messages.append(done.stderr)
    print(json.dumps(messages))


def awaited(directory, other, rounds):
    errors = []
    wanted = [0]

    def look():
        while wanted[0] < rounds:
            os.path.exists(os.path.join(other, f'awaited{wanted[0]}'))

    threads = [threading.Thread(target=look) for _ in range(2)]
    for thread in threads:
        thread.start()
    try:
        for n in range(rounds):
            wanted[0] = n
            os.mkdir(os.path.join(directory, f'awaited{n}'))
    except OSError as error:
        errors.append(errno.errorcode[error.errno])
    wanted[0] = rounds
    for thread in threads:
        thread.join()
    print(json.dumps(errors))


def misled(directory, other, rounds):
    def write(path, text):
        with open(path, 'w') as file:
            file.write(text)

    def read(path):
        with open(path) as file:
            return file.read()

    def lock():
        with open(f'{directory}/lock', 'w') as file:
            fcntl.flock(file, fcntl.LOCK_EX)

    def renamed(look):
        def case(here, there):
            write(f'{there}/f', 'old')
            os.mkdir(f'{there}/old')
            read(f'{here}/f')
            os.rename(f'{there}/f', f'{there}/old/f')
            write(f'{there}/f', 'new')
            lock()
            look(here)
            return read(f'{here}/f') == 'new'

        return case

    def emptied(here, there):
        write(f'{there}/f', 'old')
        read(f'{here}/f')
        os.rename(f'{there}/f', f'{there}/f.bak')
        os.stat(f'{here}/f.bak')
        write(f'{here}/f', '')
        lock()
        return read(f'{here}/f.bak') == 'old'

    def linked(here, there):
        write(f'{there}/f', 'old')
        os.link(f'{there}/f', f'{there}/second')
        write(f'{there}/new', 'new')
        for name in ('f', 'second'):
            read(f'{here}/{name}')
        os.rename(f'{there}/new', f'{there}/f')
        lock()
        return read(f'{here}/f') == 'new'

    def open_directory(here, there):
        for name in ('d', 'new'):
            os.mkdir(f'{there}/{name}')
            write(f'{there}/{name}/f', name)
        held = os.open(f'{here}/d', os.O_RDONLY)
        read(f'{here}/d/f')
        os.rename(f'{there}/d', f'{there}/old')
        os.rename(f'{there}/new', f'{there}/d')
        lock()
        found = read(f'{here}/d/f')
        os.close(held)
        return found == 'new'

    def appended(here, there):
        write(f'{there}/f', 'old')
        read(f'{here}/f')
        os.rename(f'{there}/f', f'{there}/f.bak')
        open(f'{here}/f.bak', 'a').close()
        write(f'{here}/f', '')
        lock()
        return read(f'{here}/f.bak') == 'old'

    def open_file(here, there):
        write(f'{there}/f', 'old')
        write(f'{there}/new', 'new')
        held = os.open(f'{here}/f', os.O_RDONLY)
        read(f'{here}/f')
        os.rename(f'{there}/new', f'{there}/f')
        lock()
        found = read(f'{here}/f')
        os.close(held)
        return found == 'new'

    cases = {
        'the new name was opened with O_CREAT': appended,
        'the new name was looked up': renamed(lambda here: os.stat(f'{here}/old/f')),
        'the new name was listed': renamed(lambda here: os.listdir(f'{here}/old')),
        'the renamed file was emptied': emptied,
        'a second name was looked up': linked,
        'the former file is open': open_file,
        'the former directory is open': open_directory,
    }
    wrong = set()
    for n in range(rounds):
        for name, case in cases.items():
            os.mkdir(f'{other}/{name} {n}')
            if not case(f'{directory}/{name} {n}', f'{other}/{name} {n}'):
                wrong.add(name)
    print(json.dumps(sorted(wrong)))


def upgrade(directory, other, rounds):
    def upgrade_lock(file):
        fcntl.flock(file, fcntl.LOCK_EX)
        fcntl.flock(file, fcntl.LOCK_UN)

    stuck = 0
    for _ in range(rounds):
        files = [open(os.path.join(way, 'upgrade'), 'a') for way in (directory, other)]
        for file in files:
            fcntl.flock(file, fcntl.LOCK_SH)
        turns = [threading.Thread(target=upgrade_lock, args=[file], daemon=True) for file in files]
        for turn in turns:
            turn.start()
        for turn in turns:
            turn.join(20)
        stuck += sum(turn.is_alive() for turn in turns)
        if stuck:
            break
    print(json.dumps({'stuck': stuck}), flush=True)
    os._exit(0)


def main():
    kind, directory, *rest = sys.argv[1:]
    signal.alarm(150)
    kinds = {
        'race': race,
        'append': append,
        'replace': replace,
        'directories': directories,
        'trees': trees,
    }
    pairs = {'awaited': awaited, 'misled': misled, 'upgrade': upgrade}
    if kind in kinds:
        client, begin, count = rest
        kinds[kind](directory, client, float(begin), int(count))
    else:
        pairs[kind](directory, rest[0], int(rest[1]))


main()
