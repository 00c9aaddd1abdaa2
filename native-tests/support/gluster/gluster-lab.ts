/** A small GlusterFS volume on the loopback interface, with its bricks, mounts and logs in a temporary directory. */
import {readFileSync} from 'node:fs';
import {mkdtemp, realpath, rm} from 'node:fs/promises';
import {createServer} from 'node:net';
import {tmpdir} from 'node:os';
import {join} from 'node:path';
import {startBrick, stopBrick} from '../../../src/gluster/brick.ts';
import {prepareBrick} from '../../../src/gluster/brick-directory.ts';
import {cleanStale} from '../../../src/gluster/daemon.ts';
import {
	mountGeneration,
	type ClientMount,
	type ClientMountOptions,
} from '../../../src/gluster/client-mount.ts';
import {findProcessesBelow, type VerifiedProcess} from '../../../src/gluster/process.ts';
import {clientVolfile, serverVolfile, type TestBrick} from './volfiles.ts';

export const FILESYSTEM_ID = '11111111-2222-4333-8444-555555555555';
export const EXPORTED = 'conf-a';
/** This port range contains no default port of GlusterFS or HekaFS, and no ephemeral port. */
const PORTS = {first: 25_000, perProcess: 8, processes: 970};

/** Binds a port for the lifetime of this process. Returns false if the port is in use. */
const reservePort = async (port: number): Promise<boolean> =>
	new Promise(resolve => {
		const server = createServer().unref();
		server.once('error', () => resolve(false));
		server.listen(port, '127.0.0.1', () => resolve(true));
	});

/** Reserves a block of ports by binding its first one, since two PIDs can map to the same block. Returns that port. */
const reservePortBlock = async (): Promise<number> => {
	for (let i = 0; i < PORTS.processes; i++) {
		const first = PORTS.first + ((process.pid + i) % PORTS.processes) * PORTS.perProcess;
		if (await reservePort(first)) return first;
	}
	throw new Error('no free port block for bricks');
};
let ports: Promise<number> | undefined;

/** Starts bricks and mounts for one test. Bricks are numbered from 1. */
export class GlusterLab implements AsyncDisposable {
	readonly directory: string;
	readonly #firstPort: number;
	#mounts = 0;

	/** Creates an empty lab; no brick runs yet. */
	static async create(): Promise<GlusterLab> {
		const firstPort = await (ports ??= reservePortBlock());
		return new GlusterLab(await realpath(await mkdtemp(join(tmpdir(), 'hekafs-gluster-'))), firstPort);
	}

	private constructor(directory: string, firstPort: number) {
		this.directory = directory;
		this.#firstPort = firstPort;
	}

	/** Returns the name, directory and port of brick `n`. */
	brick(n: number): TestBrick {
		return {name: `cfs-${n}`, directory: join(this.directory, `brick${n}`), port: this.#firstPort + n};
	}

	bricks(count: number): TestBrick[] {
		return Array.from({length: count}, (_, i) => this.brick(i + 1));
	}

	runDirectory(n: number): string {
		return join(this.directory, `run${n}`);
	}

	/** Returns the path of the log file with this name. */
	log(name: string): string {
		return join(this.directory, `${name}.log`);
	}

	/** Creates the directory of brick `n`. */
	async prepare(n: number): Promise<void> {
		await prepareBrick(this.brick(n).directory, FILESYSTEM_ID);
	}

	/** Starts brick `n`, which must have been prepared. */
	async start(n: number, exported = EXPORTED, volumeId = FILESYSTEM_ID): Promise<VerifiedProcess> {
		const brick = this.brick(n);
		return startBrick({
			volfile: serverVolfile(brick, exported, volumeId),
			directory: brick.directory,
			port: brick.port,
			runDirectory: this.runDirectory(n),
			logFile: this.log(`brick${n}`),
		});
	}

	async stop(n: number): Promise<boolean> {
		return stopBrick(this.runDirectory(n));
	}

	/** Returns the options for a new mount of the first `count` bricks. */
	mountOptions(count: number, exported = EXPORTED): ClientMountOptions {
		const name = `gen-${++this.#mounts}`;
		return {
			volfile: clientVolfile(this.bricks(count), exported, FILESYSTEM_ID),
			directory: join(this.directory, 'run', 'gen', name),
			runDirectory: join(this.directory, 'run'),
			name,
			logFile: this.log(name),
		};
	}

	/** Mounts the first `count` bricks. */
	async mount(count: number, exported = EXPORTED): Promise<ClientMount> {
		return mountGeneration(this.mountOptions(count, exported));
	}

	/** Lists the mounts and processes that still exist under the lab's directory. */
	async leftovers(): Promise<string[]> {
		const mounts = readFileSync('/proc/self/mountinfo', 'utf8')
			.split('\n')
			.filter(line => line.includes(this.directory));
		const processes = await findProcessesBelow(this.directory);
		return [...mounts, ...processes.map(process => `${process.pid} ${process.pidFile}`)];
	}

	/** Removes everything by force, so that a failed test does not disturb the next one. */
	async [Symbol.asyncDispose](): Promise<void> {
		await cleanStale(this.directory, {termMs: 0});
		await rm(this.directory, {recursive: true, force: true});
	}
}
