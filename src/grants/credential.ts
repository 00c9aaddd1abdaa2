/** The two secrets of a grant as text: the single-use token, and the credential for which it is redeemed. */
import {createHash} from 'node:crypto';
import {closeSync, openSync, readSync} from 'node:fs';
import {HekafsError} from '../system/errors.ts';
import {unwrapSecret} from '../system/util/pasted-secret.ts';
import {type MemberContact} from './protocol.ts';

export interface GrantToken {
	readonly id: string;
	readonly secret: string;
	/** The holder sends the secret only to these. */
	readonly members: readonly MemberContact[];
}

export interface Credential {
	readonly id: string;
	readonly name: string;
	/** The private key and its certificate. */
	readonly pem: string;
	readonly members: readonly MemberContact[];
	/** `HOST[:PORT]`, to try before the members' own addresses. */
	readonly servers: readonly string[];
}

/** Both prefixes match `TOKEN_PATTERN`, so that a support bundle masks them. */
const KINDS = {
	token: {prefix: 'hekafs1.grant-token-', source: '`hfs_config grant create`'},
	credential: {prefix: 'hekafs1.grant-key-', source: '`hfs_config grant redeem`'},
} as const;
type Kind = keyof typeof KINDS;

const CHECKSUM_BYTES = 4;
/** Far more than either text needs. */
const MAX_SECRET_BYTES = 64 * 1024;

const seal = (kind: Kind, json: Buffer): string => {
	const checksum = createHash('sha256').update(json).digest().subarray(0, CHECKSUM_BYTES);
	return KINDS[kind].prefix + Buffer.concat([checksum, json]).toString('base64url');
};

const unseal = (kind: Kind, given: string, origin: string): unknown => {
	const {prefix, source} = KINDS[kind];
	const text = unwrapSecret(given);
	const json = Buffer.from(text.slice(prefix.length), 'base64url').subarray(CHECKSUM_BYTES);
	if (json.length > 0 && text === seal(kind, json)) return JSON.parse(json.toString());
	const other = kind === 'token' ? 'credential' : 'token';
	let problem = text.startsWith(prefix) ? 'is mistyped or incomplete' : `is not the ${kind} of a grant`;
	if (text.startsWith(KINDS[other].prefix)) problem = `is a ${other}, not a ${kind}`;
	throw new HekafsError('HEKAFS_USAGE', `${origin} ${text === '' ? 'is empty' : problem}`, {
		remedy: `Use the whole line that ${source} prints. It starts with "${prefix}".`,
	});
};

/** Returns one line of ASCII that needs no quoting in a shell. */
export const formatGrantToken = (token: GrantToken): string =>
	seal('token', Buffer.from(JSON.stringify(token)));

/** @throws HekafsError HEKAFS_USAGE */
export const parseGrantToken = (text: string): GrantToken => unseal('token', text, 'the input') as GrantToken;

/** Returns one line of ASCII that needs no quoting in a shell. */
export const formatCredential = (credential: Credential): string =>
	seal('credential', Buffer.from(JSON.stringify(credential)));

/** Also reads a pipe, as from `<(...)`. */
const readCredentialFile = (file: string): string => {
	const buffer = Buffer.alloc(MAX_SECRET_BYTES);
	let [fd, length] = [-1, 0];
	try {
		fd = openSync(file, 'r');
		for (let n = 1; n > 0; length += n) n = readSync(fd, buffer, length, buffer.length - length, null);
	} catch (error) {
		throw new HekafsError('HEKAFS_USAGE', `cannot read the credential ${file}`, {cause: error});
	} finally {
		if (fd >= 0) closeSync(fd);
	}
	// Windows PowerShell redirects output as UTF-16 with a byte order mark.
	return buffer.toString(buffer[0] === 0xff ? 'utf16le' : 'utf8', 0, length);
};

/** Returns the file that `loadCredential` reads, if any. */
export const findCredentialFile = (file: string | undefined, env = process.env): string | undefined =>
	file ?? (env['HEKAFS_GRANT'] === undefined ? env['HEKAFS_GRANT_FILE'] : undefined);

/**
 * Loads a credential from `file`, else from the text in `HEKAFS_GRANT`, else from the file `HEKAFS_GRANT_FILE`. The
 * file's mode is not checked, because container runtimes and CI systems provide secrets that all users can read.
 * @returns Undefined if none of them is set. An empty variable is an error: a CI system has withheld the secret.
 * @throws HekafsError HEKAFS_USAGE, which never quotes a secret.
 */
export const loadCredential = (file: string | undefined, env = process.env): Credential | undefined => {
	const [path, text] = [findCredentialFile(file, env), env['HEKAFS_GRANT']];
	if (path === undefined)
		return text === undefined ? undefined : (unseal('credential', text, 'HEKAFS_GRANT') as Credential);
	if (Object.values(KINDS).some(({prefix}) => path.includes(prefix)))
		throw new HekafsError('HEKAFS_USAGE', 'expected the name of a file, not the secret itself', {
			remedy: 'Put the credential into a file, or into the environment variable HEKAFS_GRANT.',
		});
	return unseal('credential', readCredentialFile(path), path) as Credential;
};
