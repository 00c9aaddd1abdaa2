/**
 * Lists a GlusterFS client's brick connections from the kernel's tables. Querying the client sometimes crashed it
 * (ADR-0070).
 */
import {listTcpSockets, listSocketDescriptors} from '../system/posix/tcp-sockets.ts';

/** Tracks the connected TCP sockets of one client process. */
export class ClientSockets {
	/** A socket counts as connected until it is closed, which avoids rereading the potentially long TCP table. */
	#connected: ReadonlySet<number> = new Set();

	/** Returns the inode numbers of the connected sockets, unique per connection; undefined if the process is gone. */
	listConnected(pid: number): readonly number[] | undefined {
		const descriptors = listSocketDescriptors(pid);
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
