/** The route table of hekafsd: each path, its handler, and the transports on which it is available. */
import {MAX_CHAIN_BYTES} from '../keys/keyring-sync.ts';
import {type Snapshots} from '../lease/snapshots.ts';
import {type NodeUuid} from '../membership/ids.ts';
import {computeFingerprint, MAX_KEYRING_BYTES} from '../membership/keyring.ts';
import {type PeerContact} from '../membership/peer-answer.ts';
import {toPublicReport, toPeerReport, type StatusReport} from '../membership/report.ts';
import {type InspectReply, type InspectRequest} from '../heal/reconfigure/inspect-bricks.ts';
import {type Mirror} from '../mirror/mirror.ts';
import {RECOVERY_PATH, RECOVERY_TREE_PATH} from '../recovery/protocol.ts';
import {type Recovery} from '../recovery/recovery.ts';
import {PURGE_PEER_PATH, Purger} from '../repair/purge.ts';
import {SCRUB_PATH, type ScrubRequest} from '../scrub/protocol.ts';
import {type BrickSender} from '../seed/sender.ts';
import {
	type ControlOperations,
	type ControlContext,
	type ControlResult,
	INIT_MAX_BODY_BYTES,
	type MemberOperations,
	parseHealRequest,
	parseHistoryRequest,
	parseInitRequest,
	parseLogRequest,
	parsePastTreeRequest,
	parseQuarantineRequest,
	parseRemoveRequest,
	parseRetireRequest,
	parseServeRequest,
	parseSetAddressRequest,
	parseSnapshotId,
	parseSnapshotRequest,
	parseTokenArgument,
	parseTokenRequest,
	parseValidateRequest,
	parseVersionRequest,
	VALIDATE_MAX_BODY_BYTES,
	parsePurgeRequest,
} from './control.ts';
import {
	parseBrickSeedRequest,
	parseChangeRequest,
	parseConnectionsRequest,
	parseInspectRequest,
	parseJoinRequest,
	parseKeyringRequest,
	parsePeerRequest,
	parseReachRequest,
	parseWithdrawalRequest,
	parseScrubRequest,
	parseSeedRequest,
	PEER_PATHS,
	type PeerRequests,
	type TrustRequests,
} from './peer-requests.ts';
import {type BrickWithdrawal} from '../repair/withdrawal.ts';
import {toJsonText} from './responses.ts';
import {LOCK_HOLDERS_PATH, type LockListing} from './lock-holders.ts';
import {renderPage} from './page/document.ts';
import {type PageSections, renderSections} from './page/sections.ts';
import {type PageState} from './page/source.ts';

/**
 * `tcp`: plain HTTP from anywhere. `tls`: HTTPS on the same port. `socket`: the control socket, for root on this node.
 */
export type HttpTransport = 'tcp' | 'tls' | 'socket';

interface RouteBase {
	readonly path: string;
	readonly transports: readonly HttpTransport[];
}

export type Route =
	/** A GET that is served synchronously from memory. */
	| (RouteBase & {
			readonly kind: 'text';
			readonly contentType: string;
			readonly text: (transport: HttpTransport) => string;
	  })
	/** A page for browsers; other clients get text. */
	| (RouteBase & {
			readonly kind: 'page';
			readonly text: () => string;
			readonly page: (transport: HttpTransport) => string;
	  })
	/** Server-sent events: the page's sections as they change. */
	| (RouteBase & {readonly kind: 'events'; readonly sections: (transport: HttpTransport) => PageSections})
	/** A GET with an asynchronous handler. */
	| (RouteBase & {
			readonly kind: 'query';
			readonly contentType: string;
			readonly query: (context: {readonly signal: AbortSignal}) => Promise<string>;
	  })
	/** A POST from a member, authenticated by its key. The result is sent as JSON. */
	| (RouteBase & {
			readonly kind: 'peer';
			readonly handle: (
				body: Uint8Array,
				context: {readonly signal: AbortSignal; readonly from: NodeUuid},
			) => Promise<object> | object;
	  })
	/** A POST from a member, authenticated by its key. The handler responds by calling `send` once. */
	| (RouteBase & {
			readonly kind: 'download';
			/** Interim responses keep the client waiting until the handler calls `send`, for up to ten minutes. */
			readonly isSlowToPrepare?: true;
			readonly handle: (body: Uint8Array, send: DownloadSender, signal: AbortSignal) => Promise<void>;
	  })
	/** A POST from any client with a certificate. The body carries its own proof: a token, or signed records. */
	| (RouteBase & {
			readonly kind: 'enrollment';
			/** Default: PEER_MAX_BODY_BYTES for both. */
			readonly maxBodyBytes?: {readonly members: number; readonly others: number};
			/** @param certificate The client's certificate, DER in base64. */
			readonly handle: (body: Uint8Array, certificate: string) => Promise<object> | object;
	  })
	/** A POST from hfs_config. The response is a stream of JSON lines. */
	| (RouteBase & {
			readonly kind: 'operation';
			readonly maxBodyBytes: number;
			readonly run: (body: unknown, context: ControlContext) => Promise<ControlResult>;
	  });

/** Responds with the file at a path, or with a stream. Rejects if the response is incomplete. */
export type DownloadSender = (content: string | AsyncGenerator<Buffer>) => Promise<void>;

/** Returns the HTTP methods that a route accepts. */
export const allowedMethods = (route: Route): readonly string[] => {
	if (['peer', 'download', 'enrollment', 'operation'].includes(route.kind)) return ['POST'];
	return route.kind === 'events' ? ['GET'] : ['GET', 'HEAD'];
};

/** The requests about machines that were cloned, moved or reset. src/machine/ documents them, and parses the peers' bodies. */
export interface MachineRequests {
	locate(body: Uint8Array, from: NodeUuid): Promise<object>;
	identify(body: Uint8Array): object;
	describePool(): object;
	reconstructPool(): Promise<object>;
	setAddress(addresses: readonly string[]): Promise<ControlResult>;
}

export interface RouteHandlers {
	readonly report: () => StatusReport;
	/** Prometheus text. */
	readonly metrics: () => Promise<string>;
	/**
	 * Returns the data of the status page.
	 * @param isRoot Whether the client is root on this node.
	 */
	readonly page: (isRoot: boolean) => PageState;
	/** Called when a client other than a peer requests the status or the metrics. */
	readonly onStatusRequest?: () => void;
	readonly peers: PeerRequests;
	readonly control: ControlOperations;
	readonly contacts?: () => readonly PeerContact[];
	readonly trust: MemberOperations & TrustRequests;
	readonly machine: MachineRequests;
	readonly locks: LockListing;
	readonly purger: Pick<Purger, 'releaseCopies'>;
	readonly withdrawal: Pick<BrickWithdrawal, 'handle'>;
	readonly scrub: (request: ScrubRequest) => Promise<object>;
	readonly inspect: (request: InspectRequest) => Promise<InspectReply>;
	readonly seeds: {readonly mirror: Mirror['exportSeed']; readonly brick: BrickSender['handle']};
	readonly recovery: Pick<Recovery, 'handleCommand' | 'handlePeerRequest' | 'readTree'>;
	readonly snapshots: Pick<Snapshots, 'serve' | 'isUnchanged'>;
}

const JSON_TYPE = 'application/json; charset=utf-8';
export const TEXT_TYPE = 'text/plain; charset=utf-8';
const PUBLIC: readonly HttpTransport[] = ['tcp', 'socket'];
const TLS: readonly HttpTransport[] = ['tls'];
const SOCKET: readonly HttpTransport[] = ['socket'];
const CONTROL_BODY_BYTES = 64 * 1024;

const METRICS_TYPE = 'text/plain; version=0.0.4; charset=utf-8';

const indexText = (report: StatusReport): string =>
	[
		`HekaFS configuration filesystem, node ${report.node.hostname} (${report.node.uuid}): ${report.health}`,
		'',
		'GET /v1/status  status report as JSON',
		'GET /metrics    Prometheus metrics',
		'GET /v1/events  status page updates as server-sent events',
		'',
	].join('\n');

/** These routes need no authentication: they expose no secrets, and no node acts on their content. */
const statusRoutes = ({
	report,
	metrics,
	page,
	contacts,
	onStatusRequest,
}: RouteHandlers): readonly Route[] => [
	{
		kind: 'page',
		path: '/',
		transports: PUBLIC,
		text: () => indexText(report()),
		page: transport => renderPage({...page(transport === 'socket'), contacts: contacts?.()}),
	},
	{
		kind: 'events',
		path: '/v1/events',
		transports: PUBLIC,
		sections: transport => renderSections({...page(transport === 'socket'), contacts: contacts?.()}),
	},
	{
		kind: 'text',
		path: '/v1/status',
		transports: PUBLIC,
		contentType: JSON_TYPE,
		text: transport => {
			onStatusRequest?.();
			return toJsonText(transport === 'socket' ? report() : toPublicReport(report()));
		},
	},
	{
		kind: 'query',
		path: '/metrics',
		transports: PUBLIC,
		contentType: METRICS_TYPE,
		query: async () => {
			onStatusRequest?.();
			return metrics();
		},
	},
];

type OperationRoute = Extract<Route, {kind: 'operation'}>;
const operation = (
	path: string,
	run: OperationRoute['run'],
	maxBodyBytes = CONTROL_BODY_BYTES,
): OperationRoute => ({
	kind: 'operation',
	path,
	transports: SOCKET,
	maxBodyBytes,
	run,
});

/** Only root can open the control socket. */
const controlRoutes = ({control, locks, contacts, snapshots, recovery}: RouteHandlers): readonly Route[] => [
	operation('/v1/snapshot', async (body, context) => {
		const send = (snapshot: object): void => context.line(JSON.stringify(snapshot));
		await snapshots.serve(parseSnapshotRequest(body), {...context, send});
		return {text: ''};
	}),
	operation('/v1/snapshot-check', async body => ({
		text: String(await snapshots.isUnchanged(parseSnapshotId(body))),
	})),
	{
		kind: 'text',
		path: '/v1/contacts',
		transports: SOCKET,
		contentType: JSON_TYPE,
		text: () => toJsonText(contacts?.() ?? []),
	},
	operation('/v1/serve', async (body, context) => await control.serve(parseServeRequest(body), context)),
	operation('/v1/retire', async (body, context) => await control.retire(parseRetireRequest(body), context)),
	operation('/v1/recover', async (body, context) => ({text: await recovery.handleCommand(body, context)})),
	operation(
		'/v1/init',
		async (body, context) => await control.init(parseInitRequest(body), context),
		INIT_MAX_BODY_BYTES,
	),
	operation('/v1/heal', async (body, context) => await control.heal(parseHealRequest(body), context)),
	operation('/v1/scrub', async (body, context) => await control.scrub(parseHealRequest(body), context)),
	operation('/v1/verify', async (_body, context) => await control.verify(context)),
	operation('/v1/log', async (body, context) => await control.log(parseLogRequest(body), context)),
	operation(
		'/v1/history',
		async (body, context) => await control.history(parseHistoryRequest(body), context),
	),
	operation(
		'/v1/version',
		async (body, context) => await control.version(parseVersionRequest(body), context),
	),
	operation(
		'/v1/past-tree',
		async (body, context) => await control.pastTree(parsePastTreeRequest(body), context),
	),
	operation(
		'/v1/quarantine',
		async (body, context) => await control.quarantine(parseQuarantineRequest(body), context),
	),
	operation(
		'/v1/validate',
		async (body, context) => await control.validate(parseValidateRequest(body), context),
		VALIDATE_MAX_BODY_BYTES,
	),
	operation('/v1/purge', async (body, context) => await control.purge(parsePurgeRequest(body), context)),
	operation('/v1/locks', async (body, context) => await locks.handleControlRequest(body, context)),
	operation('/v1/remount', async (_body, context) => await control.remount(context)),
	operation('/v1/reload', async (_body, context) => await control.reload(context)),
	{
		kind: 'query',
		path: '/v1/plan',
		transports: SOCKET,
		contentType: JSON_TYPE,
		query: async context => toJsonText(await control.plan(context)),
	},
	{
		kind: 'query',
		path: '/v1/volfile',
		transports: SOCKET,
		contentType: TEXT_TYPE,
		query: async context => await control.volfile(context),
	},
];

const memberRoutes = ({trust}: RouteHandlers): readonly Route[] => [
	operation('/v1/token', async (body, context) => trust.token(parseTokenRequest(body), context)),
	operation('/v1/join', async (body, context) => trust.join(parseTokenArgument(body), context)),
	operation('/v1/remove', async (body, context) => trust.remove(parseRemoveRequest(body), context)),
	operation('/v1/rotate-key', async (_body, context) => trust.rotateKey(context)),
	{
		kind: 'query',
		path: '/v1/members',
		transports: SOCKET,
		contentType: JSON_TYPE,
		query: async () => toJsonText(await trust.members()),
	},
];

const machineRoutes = ({machine}: RouteHandlers): readonly Route[] => [
	{
		kind: 'peer',
		path: PEER_PATHS.locate,
		transports: TLS,
		handle: async (body, {from}) => machine.locate(body, from),
	},
	{kind: 'peer', path: PEER_PATHS.identify, transports: TLS, handle: body => machine.identify(body)},
	{kind: 'peer', path: PEER_PATHS.poolFiles, transports: TLS, handle: () => machine.describePool()},
	operation('/v1/set-address', async body => machine.setAddress(parseSetAddressRequest(body))),
	{
		kind: 'query',
		path: '/v1/pool',
		transports: SOCKET,
		contentType: JSON_TYPE,
		query: async () => toJsonText(await machine.reconstructPool()),
	},
];

const peerRoutes = ({
	peers,
	trust,
	locks,
	purger,
	scrub,
	inspect,
	withdrawal,
	recovery,
	report,
}: RouteHandlers): readonly Route[] => {
	const route = (path: string, handle: Extract<Route, {kind: 'peer'}>['handle']): Route => ({
		kind: 'peer',
		path,
		transports: TLS,
		handle,
	});
	return [
		route(PEER_PATHS.status, (_body, {from}) =>
			toPeerReport(toPublicReport(report(), {withDigests: true}), from),
		),
		...(['announce', 'switching', 'adopt', 'locks'] as const).map(name =>
			route(PEER_PATHS[name], async (body, {from, signal}) =>
				peers[name]({...parsePeerRequest(body), from}, {signal}),
			),
		),
		route(PEER_PATHS.change, async (body, {from, signal}) =>
			peers.change({...parseChangeRequest(body), from}, {signal}),
		),
		route(PEER_PATHS.reach, async (body, {from, signal}) =>
			peers.reach({...parseReachRequest(body), from}, {signal}),
		),
		route(PEER_PATHS.withdrawal, async (body, {from}) =>
			withdrawal.handle(from, parseWithdrawalRequest(body)),
		),
		route(LOCK_HOLDERS_PATH, async body => locks.handlePeerRequest(body)),
		route(PURGE_PEER_PATH, async () => purger.releaseCopies()),
		route(SCRUB_PATH, async body => scrub(parseScrubRequest(body))),
		route(PEER_PATHS.inspect, async body => inspect(parseInspectRequest(body))),
		route(RECOVERY_PATH, async body => recovery.handlePeerRequest(body)),
		route(PEER_PATHS.retire, async (_body, {from, signal}) => trust.retire(from, signal).then(() => ({}))),
		route(PEER_PATHS.pool, async () => ({peers: await trust.pool()})),
		route(PEER_PATHS.connections, body => ({connections: trust.connections(parseConnectionsRequest(body))})),
		{
			kind: 'enrollment',
			path: PEER_PATHS.keyring,
			transports: TLS,
			maxBodyBytes: {members: MAX_KEYRING_BYTES, others: MAX_CHAIN_BYTES},
			handle: async (body, certificate) =>
				trust.keyring(parseKeyringRequest(body), computeFingerprint(certificate)),
		},
		{
			kind: 'enrollment',
			path: PEER_PATHS.join,
			transports: TLS,
			handle: async (body, certificate) => trust.admit(parseJoinRequest(body), certificate),
		},
	];
};

const downloadRoutes = ({seeds, recovery}: RouteHandlers): readonly Route[] => [
	{
		kind: 'download',
		path: PEER_PATHS.mirror,
		transports: TLS,
		handle: async (body, send, signal) => seeds.mirror(parseSeedRequest(body), send, signal),
	},
	{
		kind: 'download',
		path: PEER_PATHS.brick,
		transports: TLS,
		isSlowToPrepare: true,
		handle: async (body, send, signal) => seeds.brick(parseBrickSeedRequest(body), send, signal),
	},
	{
		kind: 'download',
		path: RECOVERY_TREE_PATH,
		transports: TLS,
		handle: async (body, send) => send(recovery.readTree(body)),
	},
];

/** Builds the route table. Each path appears once. */
export const buildRouteTable = (handlers: RouteHandlers): readonly Route[] => [
	...statusRoutes(handlers),
	...peerRoutes(handlers),
	...downloadRoutes(handlers),
	...controlRoutes(handlers),
	...memberRoutes(handlers),
	...machineRoutes(handlers),
];
