/** The connections of a GlusterFS client to its bricks, as the kernel lists them: asking the client made it crash at times (ADR-0070). */
import {listTcpSockets, socketDescriptorsOf} from '../posix/tcp-sockets.ts';

export class ClientSockets {
	/** Known connections. A socket counts as connected until it is closed, since the machine's table of connections can be long. */
	#connected: ReadonlySet<number> = new Set();

	/** @returns the inode number of each connected socket, which differs for each connection; undefined: there is no such process */
	of(pid: number): readonly number[] | undefined {
		const descriptors = socketDescriptorsOf(pid);
		if (descriptors === undefined) return undefined;
		const sockets = [...descriptors.keys()];
		if (sockets.some(inode => !this.#connected.has(inode))) {
			const established = listTcpSockets(pid).filter(({state}) => state === 'established');
			const all = new Set(established.map(({inode}) => inode));
			this.#connected = new Set(sockets.filter(inode => all.has(inode) || this.#connected.has(inode)));
		}
		return sockets.filter(inode => this.#connected.has(inode));
	}
}
