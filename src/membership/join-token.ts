/**
 * Join tokens. A token names the member that issued it, pins that member's key, and carries a secret that only the issuer can recompute.
 * No node stores tokens. Pure.
 */
import {createHash, hkdfSync, timingSafeEqual} from 'node:crypto';
import {HekafsError} from '../errors.ts';
import {type FilesystemId, type NodeUuid} from './ids.ts';
import {type Fingerprint, type RecordSigner} from './keyring.ts';

export interface TokenClaims {
	readonly filesystemId: FilesystemId;
	readonly issuer: NodeUuid;
	/** The issuer's key. The joining node sends the token only to the holder of this key. */
	readonly fingerprint: Fingerprint;
	/** Seconds since 1970, by the issuer's clock. */
	readonly expiresAt: number;
	/** `Keyring.removals` at the time of issue. A later removal invalidates the token, which the removed node may know. */
	readonly removals: number;
}

const PREFIX = 'hekafs1.';
/** Byte offsets in the decoded token. */
const AT = {filesystem: 0, issuer: 16, key: 32, expiry: 64, removals: 70, secret: 74, checksum: 90, end: 94};

/** Matches a token in any text, for masking. */
export const TOKEN_PATTERN = /hekafs1\.[\w-]+/g;

const uuidOf = (bytes: Buffer): string =>
	bytes.toString('hex').replace(/^(.{8})(.{4})(.{4})(.{4})/, '$1-$2-$3-$4-');

const secretOf = (token: Buffer, {privateKey}: RecordSigner): Buffer => {
	const material = privateKey.export({type: 'pkcs8', format: 'der'});
	const claims = token.subarray(0, AT.secret);
	return Buffer.from(hkdfSync('sha256', material, PREFIX, claims, AT.checksum - AT.secret));
};

const checksumOf = (token: Buffer): Buffer =>
	createHash('sha256')
		.update(token.subarray(0, AT.checksum))
		.digest()
		.subarray(0, AT.end - AT.checksum);

/**
 * Creates a token that only the holder of `key` can verify.
 * @returns ASCII without spaces, which needs no quoting in a shell.
 */
export const issueToken = (claims: Omit<TokenClaims, 'fingerprint'>, key: RecordSigner): string => {
	const token = Buffer.alloc(AT.end);
	token.write(claims.filesystemId.replaceAll('-', ''), AT.filesystem, 'hex');
	token.write(claims.issuer.replaceAll('-', ''), AT.issuer, 'hex');
	token.write(key.fingerprint, AT.key, 'hex');
	token.writeUIntBE(claims.expiresAt, AT.expiry, AT.removals - AT.expiry);
	token.writeUInt32BE(claims.removals, AT.removals);
	secretOf(token, key).copy(token, AT.secret);
	checksumOf(token).copy(token, AT.checksum);
	return PREFIX + token.toString('base64url');
};

const decode = (text: string): Buffer => {
	const token = Buffer.from(text.slice(PREFIX.length), 'base64url');
	// Decoding skips invalid characters and ignores trailing bits, so compare with the re-encoded text.
	const isWellFormed = token.length === AT.end && text === PREFIX + token.toString('base64url');
	if (isWellFormed && checksumOf(token).equals(token.subarray(AT.checksum))) return token;
	throw new HekafsError('HEKAFS_USAGE', 'the token is mistyped or incomplete', {
		remedy: `Copy the whole line that \`hfs_config token\` prints on a member. It starts with "${PREFIX}".`,
	});
};

/**
 * Reads a token's claims without authenticating them.
 * @throws HekafsError HEKAFS_USAGE if the text is not a token or its checksum is wrong.
 */
export const parseToken = (text: string): TokenClaims => {
	const token = decode(text);
	return {
		filesystemId: uuidOf(token.subarray(AT.filesystem, AT.issuer)) as FilesystemId,
		issuer: uuidOf(token.subarray(AT.issuer, AT.key)) as NodeUuid,
		fingerprint: token.toString('hex', AT.key, AT.expiry),
		expiresAt: token.readUIntBE(AT.expiry, AT.removals - AT.expiry),
		removals: token.readUInt32BE(AT.removals),
	};
};

export const NEW_TOKEN = 'Run `hfs_config token` on a member to get a new token.';

/**
 * Checks a token on the node that issued it.
 * @param current The issuer's filesystem and `Keyring.removals` now.
 * @throws HekafsError HEKAFS_USAGE as `parseToken`; HEKAFS_UNAUTHENTICATED if the token is forged, expired or older than a removal.
 */
export const verifyToken = (
	text: string,
	key: RecordSigner,
	current: Pick<TokenClaims, 'filesystemId' | 'removals'>,
	now: Date,
): void => {
	const token = decode(text);
	const {filesystemId, expiresAt, removals} = parseToken(text);
	const refusal = (message: string): HekafsError =>
		new HekafsError('HEKAFS_UNAUTHENTICATED', message, {remedy: NEW_TOKEN});
	const isAuthentic = timingSafeEqual(secretOf(token, key), token.subarray(AT.secret, AT.checksum));
	if (!isAuthentic || filesystemId !== current.filesystemId)
		throw refusal('the token was not issued for this cluster');
	const expiry = new Date(expiresAt * 1000);
	if (now >= expiry) throw refusal(`the token expired at ${expiry.toISOString()}`);
	if (removals !== current.removals)
		throw refusal('the token is no longer valid, because a node was removed after it was issued');
};
