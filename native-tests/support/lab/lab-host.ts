/** One lab host: a set of namespaces with private `/run`, `/etc`, `/srv`, glusterd and HekaFS directories. */
import {mkdir, rm, writeFile} from 'node:fs/promises';
import {join} from 'node:path';
import {startGlusterd, startHekafsd, type HekafsdOptions} from './host-daemons.ts';
import {startHostProcess, type HostProcess} from './host-process.ts';
import {type LabNetwork, type NetworkEndpoint} from './lab-network.ts';
import {type MachineProcess} from './machine-processes.ts';
import {startNamespaces, type Namespaces} from './namespaces.ts';
import {runCommand, runOrThrow, type CommandOptions, type CommandResult} from './run-command.ts';
import {repositoryPath} from '../programs.ts';

/** Private directories of a host that survive a power-off. */
const PERSISTENT_DIRECTORIES = [
	'var/lib/glusterd',
	'var/lib/hekafs',
	'var/log/glusterfs',
	'var/log/hekafs',
	'srv',
	'mnt',
];

/**
 * Paths that `hekafs-up` or the package may have created or changed in the machine's `/etc`. They are hidden from a
 * host.
 */
const HIDDEN_ETC_PATHS = [
	'hekafs',
	'hekafs.conf',
	'hekafs.d',
	'.git',
	'.gitignore',
	'etckeeper',
	'systemd/system/hekafsd.service',
	'systemd/system/plocate-updatedb.service.d',
];

// $1 = the host's directory on the machine, $2 = its name, $3 = the repository, the rest = PERSISTENT_DIRECTORIES.
// Other writes to /etc, /var/lib and /var/log go to a tmpfs, so a host sees the machine's directories but never
// changes them.
const SETUP = `
directory=$1 name=$2 clone=$3; shift 3
exec 9<"$clone"
# The namespace begins with what other tests have mounted just now, which is none of this host's.
sed -n 's/^[^ ]* [^ ]* [^ ]* [^ ]* \\([^ ]*\\) .* - fuse\\..*/\\1/p' /proc/self/mountinfo | while read -r mount; do
	umount --lazy --no-canonicalize --internal-only --no-mtab "$mount" || true
done
mount -t tmpfs -o mode=755 tmpfs /run
mkdir -p /run/lock /run/gluster /run/disk
# The host's directory may lie in one that is about to be covered.
mount --rbind "$directory" /run/disk
directory=/run/disk
mount -t tmpfs -o mode=755 tmpfs "$directory/layers"
# A character device 0:0 is overlayfs' whiteout. Removing would not do: the machine's /etc/hekafs is immutable.
for name_in_etc in ${HIDDEN_ETC_PATHS.join(' ')}; do
	whiteout=$directory/layers/etc/upper/$name_in_etc
	[ ! -e "/etc/$name_in_etc" ] || { mkdir -p "$(dirname "$whiteout")"; mknod "$whiteout" c 0 0; }
done
# A mount point must not come from the machine, where it may be a symbolic link or be removed.
for kept; do
	[[ $kept == var/* ]] || continue
	upper=$directory/layers/$(dirname "$kept")/upper
	mkdir -p "$upper"
	mknod "$upper/$(basename "$kept")" c 0 0
done
for top in etc var/lib var/log; do
	mkdir -p "$directory/layers/$top/upper" "$directory/layers/$top/work"
	mount -t overlay -o "lowerdir=/$top,upperdir=$directory/layers/$top/upper,workdir=$directory/layers/$top/work" overlay "/$top"
done
for kept; do mkdir -p "/$kept"; mount --bind "$directory/$kept" "/$kept"; done
# The clone may lie in a directory that has just been covered.
[ -e "$clone/package.json" ] || { mkdir -p "$clone"; mount --no-canonicalize --bind /proc/self/fd/9 "$clone"; }
exec 9<&-
mkdir -p /etc/hekafs
# glusterd runs geo-replication's program, in Python, a dozen times when it starts, which takes longer than all the rest.
printf '#!/bin/sh\\necho gsyncd.py 0.0\\n' >"$directory/gsyncd"
chmod 755 "$directory/gsyncd"
for gsyncd in /usr/lib/*/glusterfs/gsyncd; do [ ! -e "$gsyncd" ] || mount --bind "$directory/gsyncd" "$gsyncd"; done
cp --remove-destination "$directory/hosts" /etc/hosts
umount --lazy /run/disk
rmdir /run/disk
hostname "$name"
ip link set lo up`;

export interface HostSpec {
	readonly name: string;
	readonly index: number;
	readonly address: string;
	/** Directory on the machine that holds all files of this host. */
	readonly directory: string;
	/** Content of `/etc/hosts`. */
	readonly hosts: string;
	/** The built clone whose hekafsd and hfs_config the host runs. */
	readonly build: string;
}

/** A simulated machine. Methods that run commands throw while it is powered off. */
export class Host implements NetworkEndpoint {
	readonly name: string;
	readonly index: number;
	readonly address: string;
	readonly directory: string;
	readonly #bin: string;
	readonly #network: LabNetwork;
	#namespaces: Namespaces | null = null;

	constructor(spec: HostSpec, network: LabNetwork) {
		({name: this.name, index: this.index, address: this.address, directory: this.directory} = spec);
		this.#bin = join(spec.build, 'dist/bin');
		this.#network = network;
	}

	/** Creates the host's directories and powers it on. */
	static async create(spec: HostSpec, network: LabNetwork): Promise<Host> {
		for (const subdirectory of [...PERSISTENT_DIRECTORIES, 'layers'])
			await mkdir(join(spec.directory, subdirectory), {recursive: true});
		await writeFile(join(spec.directory, 'hosts'), spec.hosts);
		const host = new Host(spec, network);
		await host.powerOn();
		return host;
	}

	get namespaces(): Namespaces {
		if (this.#namespaces === null) throw new Error(`host ${this.name} is off`);
		return this.#namespaces;
	}

	isOn(): boolean {
		return this.#namespaces !== null;
	}

	/** Runs a command to completion and reports failure in the result. The default timeout is `DEFAULT_TIMEOUT_MS`. */
	exec(argv: readonly string[], options?: CommandOptions): Promise<CommandResult> {
		return runCommand(this.namespaces.enter, argv, options);
	}

	/** Runs a command and returns its standard output. Throws if it fails. */
	run(argv: readonly string[], options?: CommandOptions): Promise<string> {
		return runOrThrow(this.namespaces.enter, argv, options);
	}

	/**
	 * Runs a POSIX shell script with `args` as $1, $2 and so on, and returns its standard output. Throws if it fails.
	 */
	shell(line: string, args: readonly string[] = [], options?: CommandOptions): Promise<string> {
		return this.run(['sh', '-c', line, 'sh', ...args], options);
	}

	/** Starts a command in the background. */
	spawn(argv: readonly string[], env?: Readonly<Record<string, string>>): Promise<HostProcess> {
		return startHostProcess(this.namespaces.enter, argv, env);
	}

	/**
	 * Lists the host's processes whose space-joined command line contains `text`, except for the lab's `timeout`
	 * wrappers.
	 */
	processes(text = ''): MachineProcess[] {
		const all = this.namespaces.processes();
		return all.filter(({argv}) => argv[0] !== 'timeout' && argv.join(' ').includes(text));
	}

	/** Sends a signal to a process by its PID inside the host. Throws if there is no such process. */
	signal(pid: number, name: NodeJS.Signals): void {
		const target = this.namespaces.processes().find(candidate => candidate.pid === pid);
		if (target === undefined) throw new Error(`host ${this.name} has no process ${pid}`);
		process.kill(target.outsidePid, name);
	}

	kill(pid: number): void {
		this.signal(pid, 'SIGKILL');
	}

	/** Sends SIGSTOP. The process hangs, and its sockets stay open. */
	stop(pid: number): void {
		this.signal(pid, 'SIGSTOP');
	}

	cont(pid: number): void {
		this.signal(pid, 'SIGCONT');
	}

	/** Stops all processes except init, as `docker pause` does. Disposal continues them. */
	freeze(): Disposable {
		const signalAll = (signal: NodeJS.Signals): void => {
			for (const {pid, outsidePid} of this.processes())
				try {
					if (pid !== 1) process.kill(outsidePid, signal);
				} catch (error) {
					if ((error as NodeJS.ErrnoException).code !== 'ESRCH') throw error;
				}
		};
		signalAll('SIGSTOP');
		return {[Symbol.dispose]: () => signalAll('SIGCONT')};
	}

	readFile(path: string, options?: CommandOptions): Promise<string> {
		return this.run(['cat', '--', path], options);
	}

	/** Writes a file as `cat > path` does: truncates it and keeps the inode. */
	async writeFile(path: string, content: string | Uint8Array, options?: CommandOptions): Promise<void> {
		await this.shell('cat > "$1"', [path], {...options, input: content});
	}

	async exists(path: string): Promise<boolean> {
		return (await this.exec(['stat', '--', path])).exitCode === 0;
	}

	/** Drops all packets of this host silently. */
	partition(): Promise<void> {
		return this.#network.partition(this.index);
	}

	/** Drops the packets between this host and another one silently. */
	cut(other: Host): Promise<void> {
		return this.#network.cut(this, other);
	}

	/** Undoes `partition` and this host's side of every `cut`. `Lab.healNet` does so for all hosts. */
	healNet(): Promise<void> {
		return this.#network.heal(this);
	}

	/**
	 * Simulates a power cut. The network goes first, so that no connection is closed cleanly; then every process. The
	 * disks persist.
	 */
	async powerOff(): Promise<void> {
		const {namespaces} = this;
		await this.#network.unplug(this.index).catch((error: unknown) => {
			// The link disappears with the namespaces.
			if (namespaces.alive()) throw error;
		});
		await namespaces.end();
		this.#namespaces = null;
	}

	/** Powers the host on with its persistent directories and a fresh `/run` and `/etc`. Starts no daemon. */
	async powerOn(): Promise<void> {
		if (this.#namespaces !== null) throw new Error(`host ${this.name} is on`);
		const log = join(this.directory, 'init.log');
		this.#namespaces = await startNamespaces(
			SETUP,
			[this.directory, this.name, repositoryPath, ...PERSISTENT_DIRECTORIES],
			log,
		);
		await this.#network.plugIn(this);
	}

	/** Kills the host's processes and deletes its files. */
	async destroy(): Promise<void> {
		await this.#namespaces?.end();
		this.#namespaces = null;
		await rm(this.directory, {recursive: true, force: true});
	}

	/** Starts glusterd and waits until the `gluster` command works. */
	startGlusterd(): Promise<void> {
		return startGlusterd(this);
	}

	/** Starts hekafsd in the foreground and waits until the overlay is mounted. */
	startHekafsd(options?: HekafsdOptions): Promise<HostProcess> {
		return startHekafsd(this, {program: join(this.#bin, 'hekafsd.js'), ...options});
	}

	/** Runs `hfs_config` with these arguments. */
	hfs(args: readonly string[], options?: CommandOptions): Promise<CommandResult> {
		return this.exec(['node', join(this.#bin, 'hfs-config.js'), ...args], options);
	}
}
