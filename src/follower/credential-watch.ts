/**
 * Reads a follower's credential again, and decides whether a revocation erases the files.
 *
 * Invariant: the files belong to `current`. Another credential in the file replaces it only once a member has confirmed
 * the files for that one. So a useless replacement neither stops the updates, nor hides a revocation.
 */
import {statSync} from 'node:fs';
import {describeErrorInline, getErrorCode, HekafsError} from '../system/errors.ts';
import {ignoreSystemError} from '../system/posix/errno.ts';
import {times} from '../system/times.ts';
import {type Credential, loadCredential} from '../grants/credential.ts';

/** After a revocation, the files stay this long for a replacement that is being written, or that may yet be accepted. */
export const REPLACEMENT_WAIT_MS = 2 * times.fallbackMs;
/** While `current` works, a replacement that has failed is tried again several times within that wait. */
const RETRY_MS = REPLACEMENT_WAIT_MS / 4;

const isRegularFile = (file: string): boolean => ignoreSystemError(() => statSync(file).isFile()) === true;

export interface CredentialWatchOptions {
	/** From which the credential was loaded. A pipe is not read again. */
	readonly file: string | undefined;
	readonly now: () => number;
	readonly log: (text: string) => void;
}

export class CredentialWatch {
	/** Undefined if the credential cannot be replaced. */
	readonly file: string | undefined;
	readonly #options: CredentialWatchOptions;
	#current: Credential;
	/** The last replacement that has failed. `isFinal` says that it will never work. */
	#failure: {readonly id: string; readonly atMs: number; readonly isFinal: boolean} | undefined;
	#logged: string | undefined;

	constructor(credential: Credential, options: CredentialWatchOptions) {
		const {file} = (this.#options = options);
		this.#current = credential;
		this.file = file !== undefined && isRegularFile(file) ? file : undefined;
	}

	get current(): Credential {
		return this.#current;
	}

	/** Returns the credential in the file, unless that is `current` or the file has none. */
	findReplacement(): Credential | undefined {
		const found = this.#read();
		return found?.id === this.#current.id ? undefined : found;
	}

	/** Like `findReplacement`, but omits one that has failed recently or finally. */
	findDueReplacement(): Credential | undefined {
		const [found, failure] = [this.findReplacement(), this.#failure];
		if (failure === undefined || failure.id !== found?.id) return found;
		return this.#options.now() - failure.atMs < RETRY_MS || failure.isFinal ? undefined : found;
	}

	/** Call when a member has confirmed the files for a credential. */
	adopt(credential: Credential): void {
		if (credential.id !== this.#current.id) [this.#current, this.#logged] = [credential, undefined];
	}

	/** Call when a replacement has failed. */
	noteFailure({id, name}: Credential, error: unknown): void {
		const isFinal = getErrorCode(error) === 'HEKAFS_KEY_REVOKED' || error instanceof CannotFollowError;
		this.#failure = {id, atMs: this.#options.now(), isFinal};
		this.#logOnce(`cannot switch to the grant ${name}: ${describeErrorInline(error)}`);
	}

	/**
	 * Whether the files must be erased, given that `current` is revoked.
	 * @param waitedMs For how long the members have reported the revocation.
	 */
	mustErase(waitedMs: number): boolean {
		const found = this.#read();
		if (found === undefined) return waitedMs >= REPLACEMENT_WAIT_MS;
		if (found.id === this.#current.id) return true;
		return found.id === this.#failure?.id && (this.#failure.isFinal || waitedMs >= REPLACEMENT_WAIT_MS);
	}

	/** Returns undefined while the file is missing, unreadable or incomplete. */
	#read(): Credential | undefined {
		if (this.file === undefined) return this.#current;
		try {
			// Opening a pipe would block.
			if (!isRegularFile(this.file)) throw new HekafsError('HEKAFS_USAGE', `${this.file} is missing`);
			return loadCredential(this.file);
		} catch (error) {
			if (!(error instanceof HekafsError)) throw error;
			this.#logOnce(
				`keeping the credential of the grant ${this.#current.name}: ${describeErrorInline(error)}`,
			);
			return undefined;
		}
	}

	#logOnce(text: string): void {
		if (text !== this.#logged) this.#options.log(text);
		this.#logged = text;
	}
}

/** A grant has no directory to read. */
export class CannotFollowError extends HekafsError {
	constructor(name: string) {
		super('HEKAFS_REFUSED', `the grant ${name} may not follow`, {
			remedy: 'Use a grant that was created with --read. No file was changed.',
		});
	}
}
