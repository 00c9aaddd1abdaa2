/** Stalls a call inside the bricks, as a saturated CPU or a slow disk can, and ends the connections of its caller. */
import {setTimeout as delay} from 'node:timers/promises';
import {ROOT} from '../cluster/cluster.ts';
import {type HostProcess} from '../lab/host-process.ts';
import {type Host} from '../lab/lab-host.ts';
import {holdTruncationPath} from '../programs.ts';
import {waitFor} from '../wait-for.ts';

/** Holds the next thread of a process that is about to truncate a file. The result prints `held`; disposal ends the hold. */
const holdTruncation = async (host: Host, pid: number): Promise<HostProcess> => {
	const tracer = await host.spawn(['python3', holdTruncationPath, String(pid)]);
	await tracer.waitForOutput(/armed/);
	return tracer;
};

/** Ends the connections of a client's mount. They can be established again when the promise resolves. */
type Disconnect = (client: Host, servers: readonly Host[]) => void | Promise<void>;

export const killMount: Disconnect = client => {
	for (const {pid} of client.processes('--process-name fuse')) client.kill(pid);
};

export const dropLinks: Disconnect = async (client, servers) => {
	const waitForConnections = async (areUp: boolean): Promise<void> => {
		const list = ['ss', '-Htnp', 'state', 'established', 'dst', client.address];
		for (const server of servers.filter(each => each !== client))
			await waitFor(async () => (await server.run(list)).includes('glusterfsd') === areUp, {
				what: `the brick of ${server.name} has ${areUp ? 'a' : 'no'} connection from ${client.name}`,
			});
	};
	await client.partition();
	await waitForConnections(false).finally(async () => client.healNet());
	await waitForConnections(true);
};

interface Overtaking {
	/** The servers whose bricks hold the truncation. */
	readonly servers: readonly Host[];
	/** The node that saves, and loses its connections. */
	readonly client: Host;
	readonly disconnect: Disconnect;
	/** The node that repeats the save. Default: `client`. */
	readonly other?: Host;
	/** How long the repeated save gets to overtake the held call. Correct bricks make it wait for all of this time. */
	readonly holdMs: number;
}

/**
 * Saves `new` as `file` by `echo >TEMP; mv TEMP FILE`, and repeats each command until it succeeds. The truncation of the
 * first `echo` is held meanwhile.
 * @param file Relative to the root. Must be a word for the shell.
 */
export const saveBesideHeldTruncation = async (
	file: string,
	{servers, client, disconnect, other, holdMs}: Overtaking,
): Promise<void> => {
	const [path, temporary] = [`${ROOT}/${file}`, `${ROOT}/${file}.new`];
	const repeat = (command: string): string => `until ${command}; do sleep 0.1; done`;
	const move = `{ mv ${temporary} ${path} || { [ -e ${path} ] && [ ! -e ${temporary} ]; }; }`;
	const save = ['sh', '-c', `${repeat(`echo new >${temporary}`)}; ${repeat(move)}; echo saved`];
	await client.shell(repeat(`echo old >${temporary}`));
	await using held = new AsyncDisposableStack();
	const tracers: HostProcess[] = [];
	for (const server of servers)
		for (const {pid} of server.processes('--process-name brick'))
			tracers.push(held.use(await holdTruncation(server, pid)));
	await using first = await client.spawn(other === undefined ? save : ['sh', '-c', `: >${temporary}`]);
	for (const tracer of tracers) await tracer.waitForOutput(/held/);
	// The overlay repeats an interrupted call only for a caller that still waits.
	if (other !== undefined) first.signal('SIGKILL');
	await disconnect(client, servers);
	await using second = await other?.spawn(save);
	await Promise.race([(second ?? first).exited, delay(holdMs)]);
	await held.disposeAsync();
	await (second ?? first).waitForOutput(/saved/);
};
