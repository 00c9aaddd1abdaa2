/** The connections of a GlusterFS client to its bricks, as the kernel lists them: asking the client made it crash at times (ADR-0070). */
import fs from 'node:fs';

const SOCKET = /^socket:\[(\d+)\]$/;
/** Columns of /proc/net/tcp, and the state of an established connection. */
const STATE = 3;
const INODE = 9;
const ESTABLISHED = '01';

const read = (path: string): string => {
	try {
		return fs.readFileSync(path, 'latin1');
	} catch {
		return '';
	}
};

const socketOf = (descriptor: string): number => {
	try {
		return Number(SOCKET.exec(fs.readlinkSync(descriptor))?.[1] ?? 0);
	} catch {
		// Closed meanwhile.
		return 0;
	}
};

const established = (pid: number): ReadonlySet<number> =>
	new Set(
		['tcp', 'tcp6']
			.flatMap(name => read(`/proc/${pid}/net/${name}`).split('\n'))
			.map(line => line.trim().split(/\s+/))
			.filter(columns => columns[STATE] === ESTABLISHED)
			.map(columns => Number(columns[INODE])),
	);

export class ClientSockets {
	/** Known connections. A socket counts as connected until it is closed, since the machine's table of connections can be long. */
	#connected: ReadonlySet<number> = new Set();

	/** @returns the inode number of each connected socket, which differs for each connection; undefined: there is no such process */
	of(pid: number): readonly number[] | undefined {
		const directory = `/proc/${pid}/fd`;
		let descriptors;
		try {
			descriptors = fs.readdirSync(directory);
		} catch {
			return undefined;
		}
		const sockets = descriptors.map(name => socketOf(`${directory}/${name}`)).filter(inode => inode !== 0);
		if (sockets.some(inode => !this.#connected.has(inode))) {
			const all = established(pid);
			this.#connected = new Set(sockets.filter(inode => all.has(inode) || this.#connected.has(inode)));
		}
		return sockets.filter(inode => this.#connected.has(inode));
	}
}
