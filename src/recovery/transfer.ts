/** Moves a tar stream between two members, in consecutive peer requests. The sender needs no disk space. */
import {randomUUID} from 'node:crypto';
import * as z from 'zod';
import {HekafsError} from '../errors.ts';
import {type NodeUuid} from '../membership/ids.ts';
import {parseRecoveryMessage, type RecoveryPost, type RecoveryRequest, type TreePart} from './protocol.ts';

/** Bytes per reply, before base64. Each request costs a TLS handshake. */
const REPLY_BYTES = 2 * 2 ** 20;

/** `data` is empty at the end of the stream. */
const replySchema = z.object({data: z.base64()});

interface Transfer {
	readonly id: string;
	readonly stream: AsyncGenerator<Buffer>;
	offset: number;
	/** Bytes that were read from the stream but not sent. */
	unsent: Buffer;
}

/** The sending side. It serves one transfer at a time, and a new transfer ends an abandoned one. */
export class TreeSender {
	readonly #open: (part: TreePart) => AsyncGenerator<Buffer>;
	#transfer: Transfer | undefined;

	constructor(open: (part: TreePart) => AsyncGenerator<Buffer>) {
		this.#open = open;
	}

	/**
	 * Returns the next bytes of a transfer. Offset 0 starts it.
	 * @throws HekafsError HEKAFS_BUSY if the request does not continue the current transfer; the stream's error.
	 */
	async read({
		part,
		transfer: id,
		offset,
	}: Extract<RecoveryRequest, {kind: 'read'}>): Promise<{data: string}> {
		if (offset === 0) {
			void this.#transfer?.stream.return(undefined).catch(() => undefined);
			this.#transfer = {id, stream: this.#open(part), offset, unsent: Buffer.alloc(0)};
		}
		const transfer = this.#transfer;
		if (transfer?.id !== id || transfer.offset !== offset)
			throw new HekafsError(
				'HEKAFS_BUSY',
				'the transfer was interrupted by a restart or by another recovery',
				{
					remedy: 'Run `hfs_config recover` again, on one node only.',
				},
			);
		// A stream that has failed looks finished, so a failed transfer must not continue.
		transfer.offset = -1;
		while (transfer.unsent.length < REPLY_BYTES) {
			const next = await transfer.stream.next();
			if (next.done === true) break;
			transfer.unsent = Buffer.concat([transfer.unsent, next.value]);
		}
		const data = transfer.unsent.subarray(0, REPLY_BYTES);
		transfer.unsent = transfer.unsent.subarray(data.length);
		transfer.offset = offset + data.length;
		return {data: data.toString('base64')};
	}
}

/**
 * Fetches a tree from a member, as a tar stream.
 * @throws As `post`.
 */
export async function* fetchTree(post: RecoveryPost, peer: NodeUuid, part: TreePart): AsyncGenerator<Buffer> {
	const transfer = randomUUID();
	for (let offset = 0; ;) {
		const reply = parseRecoveryMessage(replySchema, await post(peer, {kind: 'read', part, transfer, offset}));
		const data = Buffer.from(reply.data, 'base64');
		if (data.length === 0) return;
		offset += data.length;
		yield data;
	}
}
