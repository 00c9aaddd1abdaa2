/** Runs a node's HTTP server on a free port and a temporary socket, with handlers that record their calls. */
import {once} from 'node:events';
import {mkdtemp, rm} from 'node:fs/promises';
import {type RequestListener} from 'node:http';
import {createServer} from 'node:https';
import {type AddressInfo, connect} from 'node:net';
import {tmpdir} from 'node:os';
import {join} from 'node:path';
import {type ExecutionContext} from 'ava';
import {HekafsError} from '../../src/system/errors.ts';
import {ActivityRecorder} from '../../src/cluster/api/page/activity.ts';
import {PeerClient} from '../../src/cluster/api/peer-client.ts';
import {type ControlContext} from '../../src/cluster/api/control.ts';
import {type HttpServer, type HttpServerOptions, startHttpServer} from '../../src/cluster/api/server.ts';
import {type Service} from '../../src/cluster/api/routes.ts';
import {Snapshots} from '../../src/store/lease/snapshots.ts';
import {type Credentials} from '../../src/membership/keys/key-store.ts';
import {handleSyncRequest} from '../../src/membership/keys/keyring-sync.ts';
import {type NodeKey} from '../../src/membership/keys/node-key.ts';
import {FIRST_EPOCH, parseFilesystemId, parseNodeUuid, type Generation} from '../../src/membership/ids.ts';
import {type Keyring, computeFingerprint} from '../../src/membership/keyring.ts';
import {type StatusReport} from '../../src/membership/report.ts';
import {makeServerSet} from '../../src/membership/server-set.ts';
import {memoryCredentials, buildKeyring, newKey} from './keys.ts';

export const NODE_A = parseNodeUuid('11111111-1111-4111-8111-111111111111')!;
export const NODE_B = parseNodeUuid('22222222-2222-4222-8222-222222222222')!;
export const NODE_C = parseNodeUuid('22222222-3333-4333-8333-333333333333')!;
export const FILESYSTEM = parseFilesystemId('ffffffff-ffff-4fff-8fff-ffffffffffff')!;
export const SET = makeServerSet(FILESYSTEM, FIRST_EPOCH, [
	{uuid: NODE_A, address: 'alpha', port: 24_100},
	{uuid: NODE_B, address: '10.0.0.2', port: 24_100},
]);

export const REPORT: StatusReport = {
	format: 2,
	version: '0.1.0',
	node: {uuid: NODE_A, hostname: 'alpha'},
	time: '2026-01-02T03:04:05.000Z',
	backend: 'gluster',
	filesystemId: FILESYSTEM,
	set: SET,
	closed: 0,
	serving: true,
	brick: {running: true, port: 24_100, epoch: FIRST_EPOCH},
	gate: {state: 'open', generation: 1 as Generation, since: '2026-01-02T03:00:00.000Z'},
	verdict: 'agreed',
	health: 'healthy',
	reasons: [],
	servers: [
		{uuid: NODE_A, address: 'alpha', up: true},
		{uuid: NODE_B, address: '10.0.0.2', up: true},
	],
	members: [
		{uuid: NODE_B, addresses: ['10.0.0.2', 'beta'], connected: true, answers: true},
		{uuid: NODE_C, addresses: ['gamma'], connected: true, answers: true},
	],
	heals: {pending: 0, splitBrain: 0},
	mirror: null,
	plugins: null,
	mountpoint: '/etc/hekafs',
};

export interface Call {
	readonly name: string;
	readonly request?: unknown;
}

/** Creates control handlers that record their calls. `onCall` may wait, report progress or throw. */
export const recordingControl = (
	calls: Call[],
	onCall: (name: string, context: ControlContext) => Promise<void> = async () => Promise.resolve(),
): Service<'control'> => {
	const record = async (name: string, request: unknown, context: ControlContext): Promise<{text: string}> => {
		calls.push({name, request});
		await onCall(name, context);
		return {text: `${name} done`};
	};
	return {
		serve: async (request, context) => await record('serve', request, context),
		retire: async (request, context) => await record('retire', request, context),
		initialTree: async context => await record('initial-tree', undefined, context),
		commit: async (request, context) => await record('commit', request, context),
		validateTree: async (request, context) => await record('validate-tree', request, context),
		heal: async (request, context) => ({...(await record('heal', request, context)), health: 'degraded'}),
		scrub: async (request, context) => await record('scrub', request, context),
		verify: async context => ({...(await record('verify', undefined, context)), health: 'refusing'}),
		quarantine: async (request, context) => await record('quarantine', request, context),
		rescan: async context => await record('rescan', undefined, context),
		remount: async context => await record('remount', undefined, context),
		reload: async context => await record('reload', undefined, context),
		history: async (request, context) => await record('history', request, context),
		version: async (request, context) => await record('version', request, context),
		purge: async (request, context) => await record('purge', request, context),
		pastTree: async (request, context) => await record('past-tree', request, context),
		validate: async (request, context) => await record('validate', request, context),
		log: async (request, context) => await record('log', request, context),
		plan: async () =>
			Promise.resolve({
				summary: 'One server is not mounted.',
				steps: [{name: 'mount', text: 'mount epoch 2', why: 'the record names epoch 2'}],
			}),
		tasks: () => [],
		volfile: async () => Promise.resolve('volume afr\nend-volume\n'),
	};
};

/** Creates peer handlers that record their calls. */
const recordingPeers = (calls: Call[]): Service<'peers'> => {
	const record = async (name: string, request: unknown): Promise<{done: string}> => {
		calls.push({name, request});
		return await Promise.resolve({done: name});
	};
	return {
		announce: async request => await record('announce', request),
		switching: async request => await record('switching', request),
		change: async request => {
			await record('change', request);
			return {kind: 'yes', accepted: null};
		},
		adopt: async request => await record('adopt', request),
		locks: async request => await record('locks', request),
	};
};

const recordingTrust = (calls: Call[], credentials: Credentials): HttpServerOptions['trust'] => {
	const record = async (name: string, request?: unknown): Promise<{text: string}> => {
		calls.push({name, request});
		return Promise.resolve({text: `${name} done`});
	};
	return {
		token: async (request, {line}) => {
			await record('token', request);
			line(JSON.stringify({token: 'hekafs1.x', expiresAt: REPORT.time}));
			return {text: ''};
		},
		join: async request => record('join', request),
		remove: async request => record('remove', request),
		erase: async request => record('erase', request),
		rotateKey: async () => record('rotateKey'),
		members: async () =>
			Promise.resolve([
				{
					uuid: NODE_A,
					name: 'alpha',
					local: true,
					role: 'server',
					state: 'up',
					fingerprints: ['ab'.repeat(32)],
				},
				{uuid: NODE_C, name: 'gamma', local: false, role: null, state: 'not-joined', fingerprints: []},
			]),
		keyring: (records, certificate) =>
			handleSyncRequest(credentials, computeFingerprint(certificate), records, true),
		admit: async request => record('admit', request).then(() => ({records: [], names: {}})),
		pool: async () => record('pool').then(() => ({peers: []})),
		retire: async ({from}) => record('retire', from),
		connections: () => ({connections: []}),
		blocked: () => ({}),
		disconnect: async request => record('disconnect', request),
	};
};

let keys: Promise<readonly [NodeKey, NodeKey]> | undefined;
let keyring: Keyring | undefined;

/** Returns fresh credentials for NODE_A, which `startNode` runs, and NODE_B. Their keyrings list both nodes. */
export const memberCredentials = async (): Promise<
	Record<'a' | 'b', ReturnType<typeof memoryCredentials>>
> => {
	const [a, b] = await (keys ??= Promise.all([newKey(), newKey()]));
	keyring ??= buildKeyring([NODE_A, a], [NODE_B, b]);
	return {a: memoryCredentials(a, keyring), b: memoryCredentials(b, keyring)};
};

/** Creates a client for a server on loopback. It uses the key of NODE_B by default. */
export const createPeerClient = async (port: number, credentials?: Credentials): Promise<PeerClient> =>
	new PeerClient({
		credentials: credentials ?? (await memberCredentials()).b,
		listAddresses: () => ['127.0.0.1'],
		port,
	});

/** Starts a bare HTTPS server with the key of NODE_A, until the test ends. @returns Its port. */
export const listenAsNodeA = async (t: ExecutionContext, listener: RequestListener): Promise<number> => {
	const {pem} = (await memberCredentials()).a.key;
	const server = createServer({key: pem, cert: pem}, listener).listen(0, '127.0.0.1');
	await once(server, 'listening');
	t.teardown(() => {
		server.close();
		server.closeAllConnections();
	});
	return (server.address() as AddressInfo).port;
};

export interface HttpNode extends AsyncDisposable {
	readonly server: HttpServer;
	readonly port: number;
	readonly socketPath: string;
	readonly directory: string;
	readonly calls: Call[];
}

const refuse = async (): Promise<never> =>
	Promise.reject(new HekafsError('HEKAFS_REFUSED', 'nothing to send'));

/** Starts the HTTP server of NODE_A. `changes` overrides the default handlers and options. */
export const startNode = async (changes: Partial<HttpServerOptions> = {}): Promise<HttpNode> => {
	const directory = await mkdtemp(join(tmpdir(), 'hekafs-http-'));
	const calls: Call[] = [];
	const credentials = changes.credentials ?? (await memberCredentials()).a;
	const starting = startHttpServer({
		tcp: {host: '127.0.0.1', port: 0},
		socketPath: join(directory, 'run', 'control.sock'),
		credentials,
		onPortInUse: () => undefined,
		trust: recordingTrust(calls, credentials),
		report: () => REPORT,
		metrics: async () => Promise.resolve('hekafs_gate_open 1\n'),
		page: () => ({
			report: REPORT,
			markers: undefined,
			healsPeak: 0,
			activity: new ActivityRecorder().list(0),
			peerPort: 8080,
		}),
		peers: recordingPeers(calls),
		reach: {
			connectBack: refuse,
			handle: request => {
				calls.push({name: 'reach', request});
				return {
					called: null,
					ports: [],
					glusterfs: null,
					firewall: {kind: 'none', chains: []},
					addresses: [],
				};
			},
		},
		control: recordingControl(calls),
		machine: {
			locate: refuse,
			identify: refuse,
			describePool: refuse,
			reconstructPool: async () => Promise.resolve({}),
			setAddress: async ({addresses}) => Promise.resolve({text: addresses.join()}),
		},
		withdrawal: {handle: async () => Promise.resolve({consents: false, lacksQuorum: false})},
		scrubber: {handleRequest: refuse},
		deployments: {
			awaitHooks: refuse,
			getHookResults: refuse,
			getHookState: refuse,
			runHook: refuse,
			getHookTurn: refuse,
		},
		memberQueries: {hasHooks: refuse, compareAccounts: refuse, lookUpAccounts: refuse},
		followers: {listOwn: refuse, exchangeTurns: refuse},
		fleet: {list: refuse, forget: refuse, exchange: refuse},
		hints: {receive: refuse, describe: refuse},
		grants: {
			create: refuse,
			list: refuse,
			revoke: refuse,
			revokeExpired: refuse,
			recordRead: refuse,
			addContacts: refuse,
			sync: refuse,
		},
		gateway: {claims: () => false, accept: () => undefined, closeAll: () => undefined},
		clusterHooks: {list: () => []},
		bricks: {inspect: refuse},
		replica: {handle: refuse},
		links: {handle: refuse},
		seeds: {batch: refuse, brick: refuse},
		recovery: {
			sendTree: refuse,
			handleCommand: refuse,
			handlePeerRequest: refuse,
		},
		snapshots: new Snapshots({
			mirror: () => undefined,
			mirrorDirectory: join(directory, 'copy'),
			readVersion: async () => Promise.resolve({id: 1n}),
			getBacking: () => undefined,
			holdAll: async () =>
				Promise.resolve({[Symbol.dispose]: () => undefined, readJournals: async () => Promise.resolve(true)}),
		}),
		readCoverage: async () => Promise.resolve(undefined),
		quiescer: {handle: refuse},
		recall: {handle: refuse},
		purger: {releaseCopies: async () => Promise.resolve({mirrorProblem: null, archives: []})},
		locks: {
			handlePeerRequest: refuse,
			handleControlRequest: async () => Promise.resolve({text: ''}),
		},
		...changes,
	});
	const server = await starting.catch(async (error: unknown) => {
		await rm(directory, {recursive: true, force: true});
		throw error;
	});
	return {
		server,
		port: server.port ?? 0,
		socketPath: server.socketPath,
		directory,
		calls,
		async [Symbol.asyncDispose]() {
			await server[Symbol.asyncDispose]();
			await rm(directory, {recursive: true, force: true});
		},
	};
};

/** Sends raw bytes and collects the response until the connection closes or `timeoutMs` passes. */
export const rawExchange = async (port: number, bytes: string | Buffer, timeoutMs = 3000): Promise<string> =>
	await new Promise(resolve => {
		const chunks: Buffer[] = [];
		const socket = connect(port, '127.0.0.1', () => socket.write(bytes));
		const end = (): void => {
			clearTimeout(timer);
			socket.destroy();
			resolve(Buffer.concat(chunks).toString('latin1'));
		};
		const timer = setTimeout(end, timeoutMs);
		socket.on('data', (chunk: Buffer) => chunks.push(chunk));
		socket.on('error', end);
		socket.on('close', end);
	});
