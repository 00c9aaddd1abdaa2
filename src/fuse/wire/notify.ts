/** Encodes notifications to the kernel. Their `unique` is 0, and the error field holds the notify code. */
import {NOTIFY, OUT_HEADER_SIZE} from './abi.ts';

const allocateMessage = (size: number, code: number): Buffer => {
	const message = Buffer.alloc(OUT_HEADER_SIZE + size);
	message.writeUInt32LE(message.length, 0);
	message.writeInt32LE(code, 4);
	return message;
};

/**
 * Encodes FUSE_NOTIFY_INVAL_INODE, which invalidates an inode's cached attributes.
 * @param scope `pages` also drops all of its pages. Only then can sending the message block.
 */
export const encodeInvalInode = (nodeid: number, scope: 'attributes' | 'pages'): Buffer => {
	const message = allocateMessage(24, NOTIFY.INVAL_INODE);
	message.writeBigUInt64LE(BigInt(nodeid), 16);
	message.writeBigInt64LE(scope === 'pages' ? 0n : -1n, 24);
	return message;
};

/**
 * Encodes FUSE_NOTIFY_INVAL_ENTRY, which invalidates a dentry. Sending it blocks on the parent directory's lock in the
 * kernel.
 */
export const encodeInvalEntry = (parent: number, name: Uint8Array): Buffer => {
	const message = allocateMessage(16 + name.length + 1, NOTIFY.INVAL_ENTRY);
	message.writeBigUInt64LE(BigInt(parent), 16);
	message.writeUInt32LE(name.length, 24);
	message.set(name, 32);
	return message;
};

/**
 * Encodes FUSE_NOTIFY_RESEND (Linux 6.9). The kernel then resends all requests that were read but got no reply, with
 * the highest bit of their unique ID set.
 */
export const encodeResend = (): Buffer => allocateMessage(0, NOTIFY.RESEND);
