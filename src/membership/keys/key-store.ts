/** Persists this node's key and its replica of the keyring, and derives from them the certificate lists that GlusterFS reads. */
import {X509Certificate} from 'node:crypto';
import {mkdirSync, readdirSync, readFileSync, renameSync, rmSync, writeFileSync} from 'node:fs';
import path from 'node:path';
import pLimit from 'p-limit';
import * as z from 'zod';
import {HekafsError, describeErrorInline} from '../../system/errors.ts';
import {readFileOrEmpty} from '../../system/posix/process-status.ts';
import {decodeJson, encodeJson} from '../decode.ts';
import {type NodeUuid} from '../ids.ts';
import {
	EMPTY_KEYRING,
	type KeyRecord,
	keyRecordsSchema,
	Keyring,
	MAX_KEYRING_BYTES,
	type MemberKey,
} from '../keyring.ts';
import {formatSchema} from '../schema.ts';
import {hasErrorCode} from '../../system/posix/errno.ts';
import {replaceFileAsync} from '../../system/util/replace-file.ts';
import {generateNodeKey, type NodeKey, readNodeKey} from './node-key.ts';

/** What a node needs to talk to other nodes. `key` and `keyring` change over time, so read them at each use. */
export interface Credentials {
	readonly key: NodeKey;
	readonly keyring: Keyring;
	/** Applies `Keyring.merge`. Never throws. */
	merge(records: readonly KeyRecord[]): void;
	/** See `KeyStore.subscribe`. Absent if the keyring never changes. */
	subscribe?(listener: () => void): () => void;
}

/** Absolute paths of the PEM files that GlusterFS reads at every new connection. */
export interface TlsFiles {
	/** This node's private key and certificate. */
	readonly identity: string;
	/** The certificates of all members: the clients that a brick accepts. */
	readonly members: string;
	/** The certificates of one member: what a client accepts from that server's brick. Absent while the node is not a member. */
	readonly memberFile: (node: NodeUuid) => string;
}

/** hekafsd's `--state` and `--run`. */
export interface KeyDirectories {
	readonly state: string;
	readonly run: string;
}

/** Returns the path of the private key in a state directory. */
export const keyFilePath = (state: string): string => path.join(state, 'node.pem');
/** Returns the path of the keyring in a state directory. */
export const keyringFilePath = (state: string): string => path.join(state, 'keyring.json');

/**
 * Returns the paths of the PEM files. The lists are in the run directory, so that a revocation takes effect even if
 * the state disk is full.
 */
export const tlsFilePaths = ({state, run}: KeyDirectories): TlsFiles => ({
	identity: keyFilePath(state),
	members: path.join(run, 'certificates', 'members.pem'),
	memberFile: node => path.join(run, 'certificates', `${node}.pem`),
});

const fileSchema = z.object({format: formatSchema, records: keyRecordsSchema});

const readKeyring = (file: string): Keyring => {
	let bytes: Buffer;
	try {
		bytes = readFileSync(file);
	} catch (error) {
		if (hasErrorCode(error, 'ENOENT')) return EMPTY_KEYRING;
		throw new HekafsError('HEKAFS_STATE_UNREADABLE', `cannot read the keyring ${file}`, {cause: error});
	}
	const decoded = decodeJson(bytes, fileSchema, MAX_KEYRING_BYTES);
	if (decoded.ok) return new Keyring(decoded.value.records);
	throw new HekafsError('HEKAFS_STATE_INVALID', `the keyring ${file} is damaged: ${decoded.problem}`, {
		remedy: 'Replace it with the same file from another member. The file contains only public keys.',
	});
};

/**
 * Loads the credentials without ever writing them, for programs other than hekafsd.
 * @returns Undefined if hekafsd has not generated a key yet.
 * @throws HekafsError HEKAFS_STATE_INVALID or HEKAFS_STATE_UNREADABLE
 */
export const readCredentials = (state: string): Credentials | undefined => {
	const key = readNodeKey(keyFilePath(state));
	return key && {key, keyring: readKeyring(keyringFilePath(state)), merge: () => undefined};
};

const toPem = ({certificate}: Pick<MemberKey, 'certificate'>): string => {
	try {
		return new X509Certificate(Buffer.from(certificate, 'base64')).toString();
	} catch {
		// One unparsable entry would make OpenSSL reject the whole list.
		return '';
	}
};

export type KeyringListener = (before: Keyring, after: Keyring) => void;

/** Owns this node's key and keyring, and keeps their files and the certificate lists up to date. */
export class KeyStore implements Credentials {
	readonly files: TlsFiles;
	readonly #self: NodeUuid;
	readonly #directories: KeyDirectories;
	readonly #log: (text: string) => void;
	readonly #listeners = new Set<KeyringListener>();
	readonly #writeLock = pLimit(1);
	/** The PEM form of each certificate. Parsing takes about 0.5 ms, and every join rewrites the lists on every member. */
	readonly #pems = new Map<string, string>();
	#key: NodeKey;
	#keyring: Keyring;
	#persisted: Keyring;
	#failed: Keyring | undefined;

	private constructor(
		self: NodeUuid,
		directories: KeyDirectories,
		key: NodeKey,
		log: (text: string) => void,
	) {
		this.files = tlsFilePaths(directories);
		this.#self = self;
		this.#directories = directories;
		this.#log = log;
		this.#key = key;
		this.#keyring = readKeyring(keyringFilePath(directories.state));
		this.#persisted = this.#keyring;
		this.#writeCertificateLists(this.#keyring);
	}

	/**
	 * Loads key and keyring, and generates the key at the first start.
	 * @throws HekafsError as `readNodeKey` and `generateNodeKey`; HEKAFS_STATE_INVALID for a damaged keyring; HEKAFS_NO_SPACE
	 */
	static async open(
		self: NodeUuid,
		directories: KeyDirectories,
		log: (text: string) => void,
	): Promise<KeyStore> {
		const file = keyFilePath(directories.state);
		let key = readNodeKey(file);
		if (key === undefined) {
			key = await generateNodeKey(path.join(directories.run, 'keygen'));
			await replaceFileAsync(file, key.pem);
		}
		return new KeyStore(self, directories, key, log);
	}

	get key(): NodeKey {
		return this.#key;
	}

	get keyring(): Keyring {
		return this.#keyring;
	}

	/** Whether the keyring lists this node's current key as valid. */
	get isMember(): boolean {
		return this.#keyring.findOwner(this.#key.fingerprint) === this.#self;
	}

	/**
	 * Calls the listener after every change of the keyring.
	 * @returns A function that unsubscribes.
	 */
	subscribe(listener: KeyringListener): () => void {
		this.#listeners.add(listener);
		return () => this.#listeners.delete(listener);
	}

	/** Generates a key without using it. @throws The same errors as `generateNodeKey`. */
	async generateKey(): Promise<NodeKey> {
		return generateNodeKey(path.join(this.#directories.run, 'keygen'));
	}

	/**
	 * Persists the key and uses it for all new connections.
	 * @throws HekafsError HEKAFS_NO_SPACE; the old key then stays in use.
	 */
	async useKey(key: NodeKey): Promise<void> {
		await this.#writeLock(replaceFileAsync, this.files.identity, key.pem);
		this.#key = key;
		this.#writeCertificateLists(this.#keyring);
	}

	/**
	 * Persists a change of the keyring and then applies it. Calls run one after another.
	 * @param update Returns the new keyring.
	 * @throws HekafsError HEKAFS_NO_SPACE, the system error, or the error of `update`. The keyring is not changed then.
	 */
	async commit(update: (keyring: Keyring) => Keyring): Promise<void> {
		await this.#writeLock(async () => {
			const before = this.#keyring;
			const keyring = update(before);
			await this.#persist(keyring);
			// Records that were merged during the write are persisted by their own flush, which is queued.
			this.#apply(this.#keyring === before ? keyring : keyring.merge(this.#keyring.records));
		});
	}

	/**
	 * Merges records from another node. They take effect at once, even if the disk is full or stalled, and are
	 * persisted in the background.
	 */
	merge(records: readonly KeyRecord[]): void {
		const merged = this.#keyring.merge(records);
		if (merged === this.#keyring) return;
		try {
			this.#apply(merged);
		} catch (error) {
			this.#log(`could not apply the keyring: ${describeErrorInline(error)}`);
		}
		void this.flush();
	}

	/** Persists the keyring if the file is out of date, as after a full disk. Logs a failure once, and never rejects. */
	async flush(): Promise<void> {
		await this.#writeLock(async () => {
			const keyring = this.#keyring;
			if (this.#persisted === keyring) return;
			await this.#persist(keyring).catch((error: unknown) => {
				if (this.#failed !== keyring) this.#log(`could not store the keyring: ${describeErrorInline(error)}`);
				this.#failed = keyring;
			});
		});
	}

	async #persist(keyring: Keyring): Promise<void> {
		const text = encodeJson({format: 1, records: keyring.records});
		await replaceFileAsync(keyringFilePath(this.#directories.state), text);
		this.#persisted = keyring;
	}

	/** If the lists cannot be written, the keyring stays as it was, so that the next merge tries again. */
	#apply(keyring: Keyring): void {
		const before = this.#keyring;
		this.#writeCertificateLists(keyring);
		this.#keyring = keyring;
		for (const listener of this.#listeners) listener(before, keyring);
	}

	#writeCertificateLists(keyring: Keyring): void {
		const {members, memberFile} = this.files;
		// A node always accepts itself: a single server works without a keyring.
		const own = {node: this.#self, certificate: this.#key.certificate};
		const lists = new Map<string, string>();
		for (const key of [own, ...keyring.validKeys.filter(each => each.certificate !== own.certificate)]) {
			const pem = this.#pems.get(key.certificate) ?? toPem(key);
			this.#pems.set(key.certificate, pem);
			for (const file of [members, memberFile(key.node)]) lists.set(file, (lists.get(file) ?? '') + pem);
		}
		const directory = path.dirname(members);
		mkdirSync(directory, {recursive: true, mode: 0o700});
		for (const [file, text] of lists) {
			if (readFileOrEmpty(file) === text && text !== '') continue;
			writeFileSync(`${file}.new`, text, {mode: 0o600});
			renameSync(`${file}.new`, file);
		}
		for (const name of readdirSync(directory))
			if (!lists.has(path.join(directory, name))) rmSync(path.join(directory, name));
	}
}
