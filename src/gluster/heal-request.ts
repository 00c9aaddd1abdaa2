/**
 * Asks a self-heal daemon to sweep its brick's indices, with the ONC RPC call (RFC 5531) that glusterd sends for
 * `gluster volume heal`. Its fields are the same in GlusterFS 10.3 and 11.1 (`glusterfs_handle_translator_op`, `afr_xl_op`).
 */
import {connect} from 'node:net';
import {HekafsError} from '../system/errors.ts';
import {hasErrorCode} from '../system/posix/errno.ts';
import {REPLICATE_NAME} from './volfile.ts';

const GD_BRICK_PROGRAM = 4_867_634;
const GD_BRICK_VERSION = 2;
const GLUSTERD_BRICK_XLATOR_OP = 3;
const GF_SHD_OP_HEAL_INDEX = 1;
const RPC_VERSION = 2;
const LAST_FRAGMENT = 2 ** 31;
/** After its record mark, transaction ID and type, a reply has four words that are zero if the call was accepted. */
const REPLY_STATUS = {start: 12, end: 28};

const encodeWords = (...words: readonly number[]): Buffer => {
	const bytes = Buffer.alloc(4 * words.length);
	for (const [i, word] of words.entries()) bytes.writeUInt32BE(word, 4 * i);
	return bytes;
};

/** Encodes an XDR string or opaque value (RFC 4506). */
const encodeOpaque = (bytes: Buffer): Buffer =>
	Buffer.concat([encodeWords(bytes.length), bytes, Buffer.alloc(-bytes.length & 3)]);

/** Encodes ASCII values as `dict_serialize` does. Only the length of a value includes the NUL. */
const encodeDictionary = (values: Readonly<Record<string, string>>): Buffer =>
	Buffer.concat([
		encodeWords(Object.keys(values).length),
		...Object.entries(values).flatMap(([key, value]) => [
			encodeWords(key.length, value.length + 1),
			Buffer.from(`${key}\0${value}\0`),
		]),
	]);

const encodeRequest = (): Buffer => {
	const input = {
		count: '1',
		'xl-0': REPLICATE_NAME,
		[REPLICATE_NAME]: '0',
		'xl-op': `${GF_SHD_OP_HEAL_INDEX}`,
	};
	const call = Buffer.concat([
		// Transaction ID and type, the procedure, and empty credentials and verifier.
		encodeWords(1, 0, RPC_VERSION, GD_BRICK_PROGRAM, GD_BRICK_VERSION, GLUSTERD_BRICK_XLATOR_OP, 0, 0, 0, 0),
		// `gd1_mgmt_brick_op_req`, of which the daemon reads only `input`.
		encodeOpaque(Buffer.alloc(0)),
		encodeWords(GLUSTERD_BRICK_XLATOR_OP),
		encodeOpaque(encodeDictionary(input)),
		encodeOpaque(Buffer.alloc(0)),
	]);
	return Buffer.concat([encodeWords(LAST_FRAGMENT + call.length), call]);
};

/**
 * Starts a sweep, or another one after the running sweep. Does not wait for it, and does nothing if no daemon listens.
 * @param socketPath The daemon's `--socket-file`.
 * @param timeoutMs How long to wait for the reply. The daemon first queries each brick, and one may hang.
 * @throws HekafsError HEKAFS_PROGRAM_FAILED if the daemon does not know the call, or the system error.
 */
export const sendHealRequest = async (socketPath: string, timeoutMs: number): Promise<void> =>
	new Promise((resolve, reject) => {
		const socket = connect(socketPath);
		socket.setTimeout(timeoutMs, () => socket.destroy());
		socket.once('data', (reply: Buffer) => {
			if (reply.subarray(REPLY_STATUS.start, REPLY_STATUS.end).some(byte => byte !== 0))
				reject(new HekafsError('HEKAFS_PROGRAM_FAILED', 'the self-heal daemon has rejected the request'));
			socket.destroy();
		});
		socket.on('error', error => {
			if (!hasErrorCode(error, 'ENOENT', 'ECONNREFUSED', 'ECONNRESET', 'EPIPE')) reject(error);
		});
		socket.once('close', () => resolve());
		socket.write(encodeRequest());
	});
