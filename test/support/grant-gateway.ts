/** Runs a member's gateway behind the real HTTP server, with a local directory as its volume. */
import {mkdtempSync, rmSync} from 'node:fs';
import {tmpdir} from 'node:os';
import {join} from 'node:path';
import {type ExecutionContext} from 'ava';
import {type GrantRow} from '../../src/cluster/api/grants-protocol.ts';
import {type Credential, type GrantToken, parseGrantToken} from '../../src/grants/credential.ts';
import {GRANT_ENDPOINTS, type GrantHandlers, type GrantPath} from '../../src/grants/endpoints.ts';
import {Gateway} from '../../src/grants/gateway.ts';
import {type Grant} from '../../src/grants/grant.ts';
import {PrivateReads} from '../../src/grants/private-reads.ts';
import {type MemberContact} from '../../src/grants/protocol.ts';
import {redeemToken} from '../../src/grants/redeem.ts';
import {GrantRegistry} from '../../src/grants/registry.ts';
import {GrantService} from '../../src/grants/service.ts';
import {bindBackingCalls, openBacking} from '../../src/system/backing/backing.ts';
import {assumeBytePath} from '../../src/system/util/byte-path.ts';
import {systemClock} from '../../src/system/util/coalescing-clock.ts';
import {TaskRunner} from '../../src/system/util/tasks.ts';
import {type Clock, unrefClock} from '../../src/system/util/wait.ts';
import {memberCredentials, NODE_A, startNode} from './http-node.ts';

export interface GrantSpec {
	readonly name?: string;
	readonly read?: readonly string[];
	readonly deploy?: readonly string[];
	readonly review?: readonly string[];
	readonly owners?: Grant['owners'];
	readonly ttlMs?: number;
	readonly grantExpiresAt?: string;
}

interface GatewaySettings {
	/** The directory of another gateway, to be a member of the same cluster. */
	readonly volume?: string;
	/** That of a stopped gateway, to restart it. */
	readonly state?: string;
	readonly clock?: Clock;
	readonly maxConnections?: number;
	readonly readsBytes?: number;
}

const NEVER = new AbortController().signal;

const refuse = (): never => {
	throw new Error('the test has no handler for this endpoint');
};

const collectLines = async <T>(
	run: (context: Parameters<GrantService['list']>[0]) => Promise<unknown>,
): Promise<T[]> => {
	const lines: T[] = [];
	await run({signal: NEVER, progress: () => undefined, line: text => lines.push(JSON.parse(text) as T)});
	return lines;
};

/** Starts a gateway until the test ends. It does not poll: after 15 s, call `registry.sync`. */
export const startGateway = async (
	t: ExecutionContext,
	handlers: Partial<GrantHandlers> = {},
	settings: GatewaySettings = {},
) => {
	const makeDirectory = (): string => {
		const directory = mkdtempSync(join(tmpdir(), 'hekafs-grants-'));
		t.teardown(() => rmSync(directory, {recursive: true, force: true}));
		return directory;
	};
	const {volume = makeDirectory(), state = makeDirectory(), clock = unrefClock, maxConnections} = settings;
	const backing = openBacking({root: volume});
	const credentials = {...(await memberCredentials()).a};
	/** Tests may change these. */
	const world = {isMounted: true, filesystem: 'one', peers: [] as MemberContact[], logged: [] as string[]};
	const log = (text: string): void => void world.logged.push(text);
	const registry = new GrantRegistry({
		self: NODE_A,
		stateDirectory: state,
		clock,
		getVolume: () => (world.isMounted ? {filesystem: world.filesystem, backing} : undefined),
		getGateState: () => (world.isMounted ? 'open' : 'refusing'),
		log,
	});
	const getContact = (): MemberContact => ({
		node: NODE_A,
		keys: [credentials.key.fingerprint],
		addresses: ['127.0.0.1'],
		port: node.port,
		isServer: true,
	});
	const tasks = new TaskRunner(systemClock, log);
	const reads = new PrivateReads({
		self: NODE_A,
		tasks,
		getFiles: () => bindBackingCalls(backing, () => 10_000),
		openForWriting: async () => registry.openForWriting(),
		...(settings.readsBytes !== undefined && {fileBytes: settings.readsBytes}),
	});
	t.teardown(async () => tasks.stop());
	const service: GrantService = new GrantService({
		self: NODE_A,
		mountpoint: '/etc/hekafs',
		registry,
		reads,
		listMembers: () => [getContact(), ...world.peers],
		listContacts: () => gateway.listContacts(),
		askPeer: async () => Promise.reject(new Error('no answer')),
	});
	const gateway: Gateway = new Gateway({
		credentials,
		registry,
		handlers: {
			...(Object.fromEntries(Object.keys(GRANT_ENDPOINTS).map(path => [path, refuse])) as Record<
				GrantPath,
				typeof refuse
			>),
			'/v1/grant/session': (_request, context) => service.streamSession(context),
			...handlers,
		},
		redeem: async (token, applicant) => service.redeem(token, applicant),
		clock,
		log,
		maxConnections,
	});
	const node = await startNode({gateway, credentials, grants: service});
	let stopping: Promise<void> | undefined;
	const stop = async (): Promise<void> =>
		(stopping ??= Promise.resolve(node[Symbol.asyncDispose]()).then(async () =>
			backing[Symbol.asyncDispose](),
		));
	t.teardown(stop);
	const createToken = async (spec: GrantSpec): Promise<GrantToken> => {
		const {
			name = `g${registry.entries.length}`,
			read = [],
			deploy = [],
			review = [],
			owners = [],
			ttlMs = 60_000,
		} = spec;
		const paths = {
			read: read.map(assumeBytePath),
			deploy: deploy.map(assumeBytePath),
			review: review.map(assumeBytePath),
		};
		const [issued] = await collectLines<{token: string}>(async context =>
			service.create(
				{grant: {name, ...paths, owners, grantExpiresAt: spec.grantExpiresAt}, ttlMs, author: 'root@alpha'},
				context,
			),
		);
		return parseGrantToken(issued!.token);
	};
	return {
		...{
			node,
			volume,
			state,
			world,
			credentials,
			registry,
			reads,
			service,
			gateway,
			getContact,
			stop,
			createToken,
		},
		createGrant: async (spec: GrantSpec): Promise<Credential> =>
			redeemToken(await createToken(spec), [], NEVER),
		revoke: async (name: string) => service.revoke({name, author: 'root@alpha'}),
		list: async () => collectLines<GrantRow>(async context => service.list(context)),
	};
};
