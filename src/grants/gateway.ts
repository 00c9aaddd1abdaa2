/**
 * The only server that accepts the key of a grant. It shares hekafsd's port, but no route, connection slot or key list
 * with the peer API. Each request is checked against the registry, and a revocation or an expiry ends those in
 * progress.
 */
import {type IncomingHttpHeaders, performServerHandshake, type ServerHttp2Session} from 'node:http2';
import {type Socket} from 'node:net';
import {createServer, type Server, type TLSSocket} from 'node:tls';
import * as z from 'zod';
import {type GatewayPort} from '../cluster/api/accept-tls.ts';
import {type GrantContact} from '../cluster/api/grants-protocol.ts';
import {normalizeAddress} from '../membership/address.ts';
import {type Credentials} from '../membership/keys/key-store.ts';
import {describeErrorInline, HekafsError, DisclosedError} from '../system/errors.ts';
import {TaskEvent} from '../system/util/tasks.ts';
import {escapeControls} from '../system/util/terminal-text.ts';
import {type Clock, startInterval, type Timer, unrefClock} from '../system/util/wait.ts';
import {Allowance} from './allowance.ts';
import {
	type ByteStream,
	GRANT_ENDPOINTS,
	type GrantContext,
	type GrantEndpoint,
	type GrantHandlers,
} from './endpoints.ts';
import {discloseError, GatewayExchange, KeyError} from './exchange.ts';
import {type Grant, listGranted} from './grant.ts';
import {
	afterParsing,
	GATEWAY_NAME,
	hashCertificate,
	MACHINE_HEADER,
	MACHINE_NAME,
	MAX_STREAMS,
	REDEEM_PATH,
	ROTATIONS_PATH,
} from './protocol.ts';
import {ReceiveWindow} from './receive-window.ts';
import {getExpiryMs} from './records.ts';
import {type GrantRegistry} from './registry.ts';

/** Connections without a valid key. A new one evicts the oldest. */
const MAX_ANONYMOUS = 1024;
const ANONYMOUS_LIFETIME_MS = 20_000;
/** A holder needs one for a rotated key, and one for its session or token. */
const MAX_ANONYMOUS_REQUESTS = 2;
const MAX_CONNECTIONS = 4096;
/** The connections of a grant whose uploads may have large windows, which the member may have to buffer. */
const FAST_UPLOADS_PER_GRANT = 4;
/** The time that a client has to read why its connection ends. */
const CLOSE_GRACE_MS = 1000;
/** A holder pings every 5 s. One that has sent nothing for this long, or at most twice as long, is frozen or gone. */
const SILENCE_MS = 12_000;
const LOG_INTERVAL_MS = 1000;
const HTTP2_OPTIONS = {
	maxHeaderListPairs: 16,
	settings: {maxConcurrentStreams: MAX_STREAMS, maxHeaderListSize: 4096},
};

const ENDPOINTS = new Map<string, GrantEndpoint>(Object.entries(GRANT_ENDPOINTS));
const redeemSchema = z.object({id: z.string(), secret: z.string()});

/** A client whose key may be unknown. */
export interface Applicant extends Pick<GrantContext, 'machine' | 'address'> {
	readonly fingerprint: string;
}

export interface GatewayOptions {
	readonly credentials: Pick<Credentials, 'key' | 'keyring'>;
	readonly registry: GrantRegistry;
	readonly handlers: GrantHandlers;
	readonly redeem: (token: z.output<typeof redeemSchema>, applicant: Applicant) => Promise<object>;
	readonly clock: Clock;
	readonly log: (text: string) => void;
	/** Of all grants together. */
	readonly maxConnections?: number | undefined;
}

interface Connection {
	readonly socket: TLSSocket;
	readonly session: ServerHttp2Session;
	readonly fingerprint: string;
	readonly address: string;
	readonly exchanges: Set<GatewayExchange>;
	machine: string;
	requests: number;
	/** As of the last check for silence. */
	bytesRead: number;
	/** Set by the first request with a valid key. */
	grant?: Grant;
	/** Why the connection is about to close. */
	failure?: HekafsError;
}

/** The same for a TLS socket and its TCP socket. */
const identifySocket = (socket: Socket): string =>
	`${socket.localAddress} ${socket.remoteAddress} ${socket.remotePort}`;

const unavailableError = (): HekafsError =>
	new DisclosedError('HEKAFS_PEER_UNREACHABLE', 'the filesystem is not available on the member');

export class Gateway implements GatewayPort {
	/** Emitted when the first holder has connected, and when the last has disconnected. */
	readonly usageChanged = new TaskEvent();
	readonly #options: GatewayOptions;
	/** Oldest first, by `identifySocket`. */
	readonly #anonymous = new Map<string, {socket: Socket; readonly cancelTimer: () => void}>();
	readonly #connections = new Set<Connection>();
	readonly #allowances = new Map<string, Allowance>();
	readonly #uploadWindows = new Map<Connection, ReceiveWindow>();
	#tls: {readonly pem: string; readonly server: Server} | undefined;
	#cancelCheck = (): void => undefined;
	#silenceChecks: Timer | undefined;
	#loggedAtMs = -Infinity;

	constructor(options: GatewayOptions) {
		this.#options = options;
		options.registry.changed.subscribe(() => this.#checkConnections());
	}

	get isInUse(): boolean {
		return this.#connections.size > 0;
	}

	/** Returns the last contact of each grant, by ID. */
	listContacts(): Record<string, GrantContact> {
		const contacts = {...this.#options.registry.contacts};
		for (const [id, all] of Map.groupBy([...this.#connections], ({grant}) => grant!.id))
			contacts[id] = this.#describeContact(all.at(-1)!, all.length);
		return contacts;
	}

	/** The server name is in clear text, near the start of the ClientHello. A wrong choice only fails the connection. */
	readonly claims = (hello: Buffer): boolean => hello.includes(GATEWAY_NAME);

	accept(socket: Socket): void {
		if (this.#anonymous.size >= MAX_ANONYMOUS) this.#dropAnonymous(this.#anonymous.keys().next().value!);
		const id = identifySocket(socket);
		this.#dropAnonymous(id);
		const entry = {
			socket,
			cancelTimer: unrefClock.after(ANONYMOUS_LIFETIME_MS, () => this.#dropAnonymous(id)),
		};
		this.#anonymous.set(id, entry);
		socket.once('close', () => {
			if (this.#anonymous.get(id) === entry) this.#dropAnonymous(id);
		});
		// The HTTP server has allowed half-open connections, which HTTP/2 would never close.
		socket.allowHalfOpen = false;
		this.#getTlsServer().emit('connection', socket);
	}

	closeAll(): void {
		this.#cancelCheck();
		for (const id of this.#anonymous.keys()) this.#dropAnonymous(id);
		for (const {socket} of this.#connections) socket.destroy();
	}

	#dropAnonymous(id: string): void {
		this.#releaseAnonymous(id)?.destroy();
	}

	#releaseAnonymous(id: string): Socket | undefined {
		const entry = this.#anonymous.get(id);
		entry?.cancelTimer();
		this.#anonymous.delete(id);
		return entry?.socket;
	}

	/** It never listens. Any certificate passes the handshake. */
	#getTlsServer(): Server {
		const {pem} = this.#options.credentials.key;
		if (this.#tls?.pem === pem) return this.#tls.server;
		const context = {key: pem, cert: pem, ca: [], minVersion: 'TLSv1.3' as const};
		const options = {...context, ALPNProtocols: ['h2'], requestCert: true, rejectUnauthorized: false};
		this.#tls = {pem, server: createServer(options, socket => this.#serve(socket))};
		return this.#tls.server;
	}

	#serve(socket: TLSSocket): void {
		const {raw} = socket.getPeerCertificate() as {raw?: Buffer};
		const entry = this.#anonymous.get(identifySocket(socket));
		if (raw === undefined || entry === undefined) {
			socket.destroy();
			return;
		}
		entry.socket = socket;
		const connection: Connection = {
			socket,
			session: performServerHandshake(socket, HTTP2_OPTIONS),
			fingerprint: hashCertificate(raw),
			address: normalizeAddress(socket.remoteAddress ?? ''),
			exchanges: new Set(),
			machine: '',
			requests: 0,
			bytesRead: 0,
		};
		socket.once('close', () => this.#forget(connection));
		connection.session
			.on('error', () => afterParsing(() => socket.destroy()))
			.on('stream', (stream, headers) => {
				const exchange = new GatewayExchange(stream);
				connection.exchanges.add(exchange);
				void this.#dispatch(connection, exchange, headers)
					.then(
						() => exchange.end(),
						(error: unknown) => this.#fail(connection, exchange, error),
					)
					.finally(() => connection.exchanges.delete(exchange));
			});
	}

	async #dispatch(
		connection: Connection,
		exchange: GatewayExchange,
		headers: IncomingHttpHeaders,
	): Promise<void> {
		const {':method': method, ':path': path = '', [MACHINE_HEADER]: machine} = headers;
		const {fingerprint, address} = connection;
		const {credentials, registry, redeem} = this.#options;
		if (connection.failure !== undefined) throw connection.failure;
		if (connection.grant === undefined && ++connection.requests > MAX_ANONYMOUS_REQUESTS) {
			afterParsing(() => connection.socket.destroy());
			throw new DisclosedError('HEKAFS_PEER_UNREACHABLE', 'too many requests without a grant');
		}
		if (method !== 'POST' || typeof machine !== 'string' || !MACHINE_NAME.test(machine))
			throw new DisclosedError('HEKAFS_USAGE', 'invalid request');
		// Otherwise one connection could pass for any number of machines.
		connection.machine ||= machine;
		if (connection.grant === undefined && path === ROTATIONS_PATH) {
			await exchange.readRequest(z.object({}));
			const rotations = credentials.keyring.listRotations(credentials.key.fingerprint);
			return exchange.write(JSON.stringify({rotations}));
		}
		if (connection.grant === undefined && path === REDEEM_PATH) {
			const token = await exchange.readRequest(redeemSchema);
			if (!registry.isAvailable) throw unavailableError();
			return exchange.write(JSON.stringify(await redeem(token, {fingerprint, machine, address})));
		}
		// Another member may have just redeemed the token.
		if (connection.grant === undefined && (registry.currentForMs <= 0 || !registry.findByKey(fingerprint)))
			await registry.refresh().catch((error: unknown) => {
				if (!(error instanceof HekafsError)) throw error;
				if (registry.findByKey(fingerprint) === undefined) throw unavailableError();
			});
		exchange.signal.throwIfAborted();
		const grant = this.#authenticate(connection);
		if (connection.grant === undefined) this.#admit(connection, grant);
		const context = {grant, machine: connection.machine, address, signal: exchange.signal};
		return this.#run(path, connection, exchange, context);
	}

	async #run(
		path: string,
		connection: Connection,
		exchange: GatewayExchange,
		context: GrantContext,
	): Promise<void> {
		const {grant, signal} = context;
		const allowance = this.#allowances.get(grant.id) ?? new Allowance(this.#options.clock);
		this.#allowances.set(grant.id, allowance);
		const endpoint = ENDPOINTS.get(path);
		await allowance.admit(endpoint?.cost ?? 1, signal);
		if (endpoint === undefined)
			throw new DisclosedError('HEKAFS_USAGE', 'the member does not know this request', {
				remedy: 'Use the same version of HekaFS as the cluster.',
			});
		// `GrantHandlers` has checked the real signature against the table.
		const handle = this.#options.handlers[path as keyof GrantHandlers] as (
			request: object,
			context: GrantContext,
		) => unknown;
		if (listGranted(grant, endpoint.access).length === 0)
			throw new DisclosedError('HEKAFS_REFUSED', `the grant ${grant.name} may not follow a directory`, {
				remedy: 'A follower gets private files too, so it needs a grant that was created with --read.',
			});
		const request =
			endpoint.request === undefined
				? exchange.readBody(async bytes => {
						this.#findUploadWindow(connection)?.recordRead(bytes);
						await allowance.transfer(bytes, signal);
					})
				: await exchange.readRequest(endpoint.request, endpoint.maxBodyBytes);
		const reply = await handle(request, context);
		for await (const chunk of endpoint.kind === undefined ? [JSON.stringify(reply)] : (reply as ByteStream)) {
			await allowance.transfer(chunk.length, signal);
			await exchange.write(chunk);
		}
	}

	/** A connection keeps its window until it closes. Without one, it has HTTP/2's default. */
	#findUploadWindow(connection: Connection): ReceiveWindow | undefined {
		const windows = this.#uploadWindows;
		if (!windows.has(connection) && this.#connections.has(connection)) {
			const siblings = [...windows.keys()].filter(({grant}) => grant!.id === connection.grant!.id);
			if (siblings.length < FAST_UPLOADS_PER_GRANT)
				windows.set(connection, new ReceiveWindow(connection.session));
		}
		return windows.get(connection);
	}

	/** @throws KeyError; DisclosedError HEKAFS_PEER_UNREACHABLE if this member may have missed a revocation. */
	#authenticate({fingerprint, grant}: Connection): Grant {
		const {registry} = this.#options;
		const entry = registry.findByKey(fingerprint);
		const remedy = 'Ask an administrator of the cluster for a new grant.';
		if (entry?.revoke !== undefined)
			throw new KeyError('HEKAFS_KEY_REVOKED', `the grant ${entry.grant.name} was revoked`, {remedy});
		// A new connection is better served by a member that can write.
		if (registry.currentForMs <= 0 || (grant === undefined && !registry.isAvailable))
			throw unavailableError();
		if (entry === undefined)
			throw new KeyError('HEKAFS_UNAUTHENTICATED', 'the cluster has no grant for this key', {remedy});
		if (Date.now() < getExpiryMs(entry)) return entry.grant;
		// Not HEKAFS_KEY_REVOKED, on which a follower erases its files.
		const problem = `the grant ${entry.grant.name} expired at ${entry.create.grantExpiresAt!}`;
		throw new KeyError('HEKAFS_UNAUTHENTICATED', problem, {remedy});
	}

	/** When all slots are in use, a connection replaces one of the grant that has the most, so no grant locks another out. */
	#admit(connection: Connection, grant: Grant): void {
		const {maxConnections = MAX_CONNECTIONS, registry} = this.#options;
		if (this.#connections.size >= maxConnections) {
			const byGrant = Map.groupBy([...this.#connections], each => each.grant!.id);
			const largest = [...byGrant.values()].reduce((a, b) => (b.length > a.length ? b : a));
			const error = new DisclosedError('HEKAFS_PEER_UNREACHABLE', 'the member has too many connections');
			if (largest.length <= (byGrant.get(grant.id)?.length ?? 0) + 1) throw error;
			this.#close(largest.at(-1)!, error);
		}
		this.#releaseAnonymous(identifySocket(connection.socket));
		connection.grant = grant;
		this.#connections.add(connection);
		registry.recordContact(grant.id, this.#describeContact(connection, 0));
		if (this.#connections.size > 1) return;
		this.#checkConnections();
		this.#silenceChecks = startInterval(this.#options.clock, SILENCE_MS, () => this.#closeSilent());
		this.usageChanged.emit();
	}

	#forget(connection: Connection): void {
		if (!this.#connections.delete(connection)) return;
		this.#uploadWindows.delete(connection);
		this.#options.registry.recordContact(connection.grant!.id, this.#describeContact(connection, 0));
		if (this.isInUse) return;
		this.#silenceChecks?.stop();
		this.usageChanged.emit();
	}

	#closeSilent(): void {
		for (const connection of this.#connections) {
			const {socket, bytesRead} = connection;
			connection.bytesRead = socket.bytesRead;
			if (connection.bytesRead === bytesRead) socket.destroy();
		}
	}

	#describeContact({machine, address}: Connection, connections: number): GrantContact {
		return {at: new Date().toISOString(), machine, address, connections};
	}

	/** Closes the connections that a new request would fail on. It has its own timer, because a read of the volume may hang. */
	#checkConnections(): void {
		const nowMs = Date.now();
		for (const connection of this.#connections)
			try {
				this.#authenticate(connection);
			} catch (error) {
				this.#close(connection, discloseError(error));
			}
		this.#cancelCheck();
		const {clock, registry} = this.#options;
		if (!this.isInUse) return;
		// Of all grants, since the holder of any may connect before the next check.
		const expiriesMs = registry.entries.map(entry => getExpiryMs(entry) - nowMs).filter(ms => ms > 0);
		const delayMs = Math.min(registry.currentForMs, ...expiriesMs);
		this.#cancelCheck = clock.after(delayMs, () => this.#checkConnections());
	}

	#close(connection: Connection, error: HekafsError): void {
		connection.failure = error;
		this.#forget(connection);
		for (const exchange of connection.exchanges) exchange.end(error);
		unrefClock.after(CLOSE_GRACE_MS, () => connection.socket.destroy());
	}

	#fail({grant, address}: Connection, exchange: GatewayExchange, error: unknown): void {
		const {clock, log} = this.#options;
		const shown = discloseError(error);
		if (shown !== error && !exchange.signal.aborted && clock.now() - this.#loggedAtMs >= LOG_INTERVAL_MS) {
			this.#loggedAtMs = clock.now();
			const sender = grant === undefined ? address : `the grant ${grant.name} at ${address}`;
			log(`a request of ${sender} has failed: ${escapeControls(describeErrorInline(error))}`);
		}
		exchange.end(shown);
	}
}
