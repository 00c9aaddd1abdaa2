/** The client of a grant's holder. A follower's memory is limited, so this imports no schemas and no native code. */
import {hostname} from 'node:os';
import {createSecureContext} from 'node:tls';
import {HekafsError} from '../system/errors.ts';
import {type GatewayConnection, type HolderIdentity} from './connection.ts';
import {type Credential} from './credential.ts';
import {type GatewayAddress} from './dial.ts';
import {type GrantBody, type GrantPath} from './endpoints.ts';
import {findGateway, listCandidates} from './find-gateway.ts';
import {type Grant} from './grant.ts';
import {MACHINE_NAME, type MemberContact, type SessionUpdate} from './protocol.ts';

export interface GrantClientOptions {
	/** This machine's name in reports and logs. Default: its host name. */
	readonly machine?: string | undefined;
	/** As last passed to `onMembers`. They replace those in the credential, whose keys may be revoked by now. */
	readonly members?: readonly MemberContact[] | undefined;
	/** Called when the members' addresses or keys have changed. */
	readonly onMembers?: (members: readonly MemberContact[]) => void;
	/** `HOST[:PORT]` to try first. Default: those in `HEKAFS_SERVERS`. */
	readonly servers?: readonly string[] | undefined;
}

/**
 * An authenticated connection to one member, for up to eight requests at a time. Nothing is retried. A request throws
 * the member's HekafsError, or its signal's reason. HEKAFS_PEER_UNREACHABLE means an outage, after which a change may or
 * may not have been made. Only HEKAFS_KEY_REVOKED means that the grant was revoked.
 */
export interface GrantSession extends Disposable {
	readonly grant: Grant;
	/** The member's name or address. */
	readonly member: string;
	/** Where the member mounts the filesystem. */
	readonly mountpoint: string;
	call<Reply, P extends GrantPath = GrantPath>(
		path: P,
		body: GrantBody<P>,
		signal?: AbortSignal,
	): Promise<Reply>;
	stream<P extends GrantPath>(path: P, body: GrantBody<P>, signal?: AbortSignal): AsyncGenerator<Buffer>;
	/** Like `stream`, for a response that has one JSON value per line. */
	lines<Line, P extends GrantPath = GrantPath>(
		path: P,
		body: GrantBody<P>,
		signal?: AbortSignal,
	): AsyncGenerator<Line>;
	close(): void;
}

/** Returns the default of `GrantClientOptions.machine`. */
export const getMachineName = (): string => hostname().replaceAll(/^\W|[^\w.-]/g, '_') || 'localhost';

/**
 * Prepares a key for connections.
 * @throws HekafsError HEKAFS_USAGE for an invalid name.
 */
export const createIdentity = (pem: string, machine = getMachineName()): HolderIdentity => {
	if (!MACHINE_NAME.test(machine))
		throw new HekafsError('HEKAFS_USAGE', `invalid machine name ${JSON.stringify(machine)}`, {
			remedy: 'Use letters, digits, dots, hyphens and underscores.',
		});
	// Unless `ca` is empty, Node.js loads its root certificates.
	return {machine, secureContext: createSecureContext({key: pem, cert: pem, ca: [], minVersion: 'TLSv1.3'})};
};

/** Returns the entries of `HEKAFS_SERVERS`. */
export const listConfiguredServers = (): readonly string[] =>
	process.env['HEKAFS_SERVERS']?.split(/[\s,]+/).filter(Boolean) ?? [];

/** Opens sessions, and keeps track of the members' addresses and keys. */
export class GrantClient {
	readonly #identity: HolderIdentity;
	readonly #servers: readonly string[];
	readonly #onMembers: GrantClientOptions['onMembers'];
	#members: readonly MemberContact[];
	#previous: GatewayAddress | undefined;

	/** Throws as `createIdentity`. */
	constructor(credential: Credential, options: GrantClientOptions = {}) {
		this.#identity = createIdentity(credential.pem, options.machine);
		this.#servers = [...(options.servers ?? listConfiguredServers()), ...credential.servers];
		this.#members = options.members ?? credential.members;
		this.#onMembers = options.onMembers;
	}

	/**
	 * Tries each member once, that of the previous session last. Throws as `findGateway` and `parseServer`.
	 * @param signal Ends the search, but not the session.
	 */
	async connect(signal = new AbortController().signal): Promise<GrantSession> {
		const rank = ({host, port}: GatewayAddress): number =>
			Number(host === this.#previous?.host && port === this.#previous.port);
		const candidates = listCandidates(this.#members, this.#servers).toSorted((a, b) => rank(a) - rank(b));
		const search = {candidates, members: this.#members, identity: this.#identity, signal};
		return findGateway(search, async (connection, address) => {
			const session = await this.#begin(connection);
			this.#previous = address;
			return session;
		});
	}

	async #begin(connection: GatewayConnection): Promise<GrantSession> {
		const {grant, mountpoint} = await new Promise<SessionUpdate>((resolve, reject) => {
			const follow = async (): Promise<void> => {
				for await (const update of connection.lines<SessionUpdate>('/v1/grant/session', {})) {
					this.#learn(update.members);
					resolve(update);
				}
			};
			const following = follow();
			following.catch((error: unknown) => connection.close(error as Error));
			following.catch(reject);
		});
		const close = (): void => connection.close();
		return {
			grant,
			mountpoint,
			member: connection.host,
			call: async (path, body, signal) => connection.call(path, body, signal),
			stream: (path, body, signal) => connection.stream(path, body, signal),
			lines: (path, body, signal) => connection.lines(path, body, signal),
			close,
			[Symbol.dispose]: close,
		};
	}

	#learn(members: readonly MemberContact[]): void {
		if (JSON.stringify(members) === JSON.stringify(this.#members)) return;
		this.#members = members;
		this.#onMembers?.(members);
	}
}
