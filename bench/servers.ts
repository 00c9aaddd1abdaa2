/** Three local GlusterFS servers and bare mounts of them. */
import {mkdtemp, realpath, rm} from 'node:fs/promises';
import {tmpdir} from 'node:os';
import {join} from 'node:path';
import {startBrick} from '../src/gluster/brick.ts';
import {prepareBrick} from '../src/gluster/brick-directory.ts';
import {cleanStale} from '../src/gluster/daemon.ts';
import {type ClientMount, mountGeneration} from '../src/gluster/client-mount.ts';
import {type Epoch, type FilesystemId, type NodeUuid} from '../src/membership/ids.ts';
import {makeServerSet, type Server, type ServerSet} from '../src/membership/server-set.ts';
import {brickVolfile, clientVolfile} from '../src/gluster/volfile.ts';
import {type TlsFiles} from '../src/membership/keys/key-store.ts';
import {writeSharedKey} from '../test/support/keys.ts';
import {run} from '../native-tests/support/child.ts';
import {hasProgram} from '../native-tests/support/installed.ts';

const SERVERS = 3;
/** Avoids the default ports of GlusterFS and HekaFS, and the ports that the native tests use. */
export const FIRST_PORT = 34_300;
const FILESYSTEM_ID = 'f0000000-0000-4000-8000-00000000be4c' as FilesystemId;

/** The cache timeouts of `mount -t glusterfs`. */
const BARE = {cacheTimeoutS: 1};

const makeServer = (n: number, port: number): Server => ({
	uuid: `${n.toString(16).padStart(8, '0')}-0000-4000-8000-000000000000` as NodeUuid,
	address: '127.0.0.1',
	port,
});

export interface BenchServersOptions {
	/** Transforms each brick's volfile. */
	readonly change?: ((text: string) => string) | undefined;
	/** Whether the brick directories have the synchronous-updates flag. Default: true. */
	readonly synchronous?: boolean;
	/** The bricks listen on the three ports after this one. */
	readonly firstPort?: number;
}

/** Three bricks on the loopback interface, in a temporary directory. */
export class BenchServers implements AsyncDisposable {
	readonly directory: string;
	readonly set: ServerSet;
	readonly #tls: TlsFiles;
	readonly #mounts: ClientMount[] = [];

	private constructor(directory: string, firstPort: number, tls: TlsFiles) {
		this.#tls = tls;
		this.directory = directory;
		const servers = Array.from({length: SERVERS}, (_, i) => makeServer(i + 1, firstPort + i + 1));
		this.set = makeServerSet(FILESYSTEM_ID, 1 as Epoch, servers);
	}

	static async start({
		change = text => text,
		firstPort = FIRST_PORT,
		synchronous = true,
	}: BenchServersOptions = {}): Promise<BenchServers> {
		if (!hasProgram('glusterfsd')) throw new Error('GlusterFS is missing: apt-get install glusterfs-server');
		const directory = await realpath(await mkdtemp(join(tmpdir(), 'hekafs-bench-bricks-')));
		const instance = new BenchServers(directory, firstPort, await writeSharedKey(directory));
		try {
			const {set} = instance;
			for (const server of set.servers) {
				const brickDirectory = join(instance.directory, `brick-${server.port}`);
				await prepareBrick(brickDirectory, FILESYSTEM_ID);
				if (!synchronous) await run('chattr', ['-S', brickDirectory]);
				const {port} = server;
				const options = {set, self: server.uuid, brickDirectory, port, tls: instance.#tls};
				await startBrick({
					volfile: change(brickVolfile({...options, bindAddress: '127.0.0.1'})),
					directory: brickDirectory,
					port,
					runDirectory: join(instance.directory, `run-${port}`),
					logFile: join(instance.directory, `brick-${port}.log`),
				});
			}
			return instance;
		} catch (error) {
			await instance[Symbol.asyncDispose]();
			throw error;
		}
	}

	/**
	 * Mounts the bricks with the default cache timeouts of GlusterFS.
	 * @param change Transforms the client volfile.
	 */
	async mount(name: string, change: (text: string) => string): Promise<ClientMount> {
		const mount = await mountGeneration({
			volfile: change(clientVolfile({set: this.set, tls: this.#tls})),
			directory: join(this.directory, 'run', 'gen', name),
			runDirectory: join(this.directory, 'run'),
			name,
			logFile: join(this.directory, `${name}.log`),
			...BARE,
		});
		this.#mounts.push(mount);
		return mount;
	}

	async [Symbol.asyncDispose](): Promise<void> {
		for (const mount of this.#mounts) await mount.unmount();
		await cleanStale(this.directory, {termMs: 0});
		await rm(this.directory, {recursive: true, force: true});
	}
}
