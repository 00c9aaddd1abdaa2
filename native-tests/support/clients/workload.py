"""The client of the benchmark and of the request budgets. TARGET is a directory, or etcd's URL.

workload.py TARGET OPERATION PATH COUNT INTERVAL_S BYTES: repeats an operation, and prints the milliseconds of each.
workload.py TARGET grep PATH FILES SECONDS: reads all files below PATH for that time, or once if it is 0, and prints the
    milliseconds, the number of files read, and the milliseconds of the slowest pass.
"""
import base64, http.client, json, os, subprocess, sys, time

target, operation, path, count, seconds, *size = sys.argv[1:]
count, seconds = int(count), float(seconds)
# More passes add nothing to the precision.
MAX_PASSES = 10


class Files:
    def overwrite(self, path, content, flags=os.O_TRUNC):
        fd = os.open(f'{target}/{path}', os.O_WRONLY | os.O_CREAT | flags, 0o644)
        assert os.write(fd, content) == len(content)
        os.close(fd)

    def create(self, path, content):
        self.overwrite(path, content, os.O_EXCL)

    def replace(self, path, content):
        self.overwrite(f'{path}.new', content)
        os.rename(f'{target}/{path}.new', f'{target}/{path}')

    def cat(self, path, _):
        assert subprocess.check_output(['cat', f'{target}/{path}'])

    def grep(self, end):
        files = 0
        with subprocess.Popen(['grep', '-rc', '--line-buffered', 'absent', f'{target}/{path}'], stdout=subprocess.PIPE) as grep:
            for _ in grep.stdout:
                files += 1
                if time.monotonic() > end:
                    grep.kill()
                    return files
        assert (grep.returncode, files) == (1, count), (grep.returncode, files)
        return files


class Etcd:
    """Uses the JSON gateway over one connection. Reads are linearizable by default."""

    def __init__(self):
        self.connection = http.client.HTTPConnection(target.removeprefix('http://'))
        self.connection.connect()

    def call(self, method, **fields):
        body = {name: base64.b64encode(value).decode() for name, value in fields.items()}
        self.connection.request('POST', f'/v3/kv/{method}', json.dumps(body))
        response = self.connection.getresponse()
        assert response.status == 200, response.read()
        return json.load(response)

    def overwrite(self, path, content):
        self.call('put', key=path.encode(), value=content)

    create = replace = overwrite

    def cat(self, path, _):
        assert self.call('range', key=path.encode())['kvs']

    def grep(self, _):
        assert len(self.call('range', key=f'{path}/'.encode(), range_end=f'{path}0'.encode())['kvs']) == count
        return count


store = Etcd() if target.startswith('http://') else Files()
start = time.monotonic()
if operation == 'grep':
    files = store.grep(start + (seconds or float('inf')))
    # An interrupted first pass is scaled to all files.
    slowest = (time.monotonic() - start) * count / files
    while (pass_start := time.monotonic()) < start + seconds and files < MAX_PASSES * count:
        files += store.grep(start + seconds)
        slowest = max(slowest, time.monotonic() - pass_start)
    print(1000 * (time.monotonic() - start), files, 1000 * slowest)
else:
    for n in range(count):
        if n > 0:
            time.sleep(max(0, start + seconds - time.monotonic()))
        content = os.urandom(int(size[0]) // 2).hex().encode()
        start = time.monotonic()
        getattr(store, operation)(f'{path}{n}' if operation == 'create' else path, content)
        print(1000 * (time.monotonic() - start), flush=True)
