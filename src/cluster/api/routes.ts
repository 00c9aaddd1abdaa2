/** The routes of hekafsd: the public status, and the control and peer endpoints bound to their handlers. */
import {HekafsError} from '../../system/errors.ts';
import {type MirrorCoverage} from '../../store/lease/coverage.ts';
import {type Snapshots} from '../../store/lease/snapshots.ts';
import {type NodeUuid} from '../../membership/ids.ts';
import {type PeerContact} from '../../membership/peer-answer.ts';
import {toPublicReport, toPeerReport, type StatusReport} from '../../membership/report.ts';
import {decodeJson, decodeValue} from '../../membership/decode.ts';
import {type ControlContext, type ControlResult} from './control.ts';
import {toJsonText} from './responses.ts';
import {CONTROL_ENDPOINTS, type ControlTable} from './control-endpoints.ts';
import {
	type ControlEndpoint,
	type ControlHandlerOf,
	type DownloadSender,
	type PeerEndpoint,
	type PeerHandlerOf,
} from './endpoint.ts';
import {PEER_ENDPOINTS, PEER_MAX_BODY_BYTES, type PeerTable} from './peer-endpoints.ts';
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
			readonly page: () => string;
	  })
	/** Server-sent events: the page's sections as they change. */
	| (RouteBase & {readonly kind: 'events'; readonly sections: () => PageSections})
	/** A GET with an asynchronous handler. */
	| (RouteBase & {
			readonly kind: 'query';
			readonly contentType: string;
			readonly query: () => Promise<string>;
	  })
	/** A POST from a member, authenticated by its key. The result is sent as JSON. */
	| (RouteBase & {
			readonly kind: 'peer';
			readonly handle: (
				body: Uint8Array,
				context: {readonly signal: AbortSignal; readonly from: NodeUuid},
			) => Promise<object>;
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
			readonly handle: (body: Uint8Array, certificate: string) => Promise<object>;
	  })
	/** A POST from hfs_config. The response is a stream of JSON lines. */
	| (RouteBase & {
			readonly kind: 'operation';
			readonly maxBodyBytes: number;
			readonly run: (body: unknown, context: ControlContext) => Promise<ControlResult>;
	  });

/** Returns the HTTP methods that a route accepts. */
export const allowedMethods = (route: Route): readonly string[] => {
	if (['peer', 'download', 'enrollment', 'operation'].includes(route.kind)) return ['POST'];
	return route.kind === 'events' ? ['GET'] : ['GET', 'HEAD'];
};

type Endpoints = ControlTable & PeerTable;
type ServiceName<Handler> = Handler extends `${infer Name}.${string}` ? Name : never;
type MethodName<Handler, Name extends string> = Handler extends `${Name}.${infer Method}` ? Method : never;

/** The methods that the endpoint tables require of one service. */
export type Service<Name extends string> = {
	readonly [P in keyof Endpoints as MethodName<Endpoints[P]['handler'], Name>]: P extends keyof ControlTable
		? ControlHandlerOf<Endpoints[P]>
		: PeerHandlerOf<Endpoints[P]>;
};
type Services = {readonly [Name in ServiceName<Endpoints[keyof Endpoints]['handler']>]: Service<Name>};

export interface RouteHandlers extends Omit<Services, 'local'> {
	readonly report: () => StatusReport;
	/** Prometheus text. */
	readonly metrics: () => Promise<string>;
	/** Returns the data of the status page. */
	readonly page: () => PageState;
	/** Called when a client other than a peer requests the status or the metrics. */
	readonly onStatusRequest?: () => void;
	readonly contacts?: () => readonly PeerContact[];
	readonly snapshots: Pick<Snapshots, 'serve' | 'check'>;
	readonly readCoverage: () => Promise<MirrorCoverage | undefined>;
}

const JSON_TYPE = 'application/json; charset=utf-8';
export const TEXT_TYPE = 'text/plain; charset=utf-8';
const PUBLIC: readonly HttpTransport[] = ['tcp', 'socket'];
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
		page: () => renderPage({...page(), contacts: contacts?.()}),
	},
	{
		kind: 'events',
		path: '/v1/events',
		transports: PUBLIC,
		sections: () => renderSections({...page(), contacts: contacts?.()}),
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

/** The endpoints that only format this node's state. */
const createLocalService = ({
	report,
	contacts,
	snapshots,
	readCoverage,
}: RouteHandlers): Service<'local'> => ({
	peerReport: ({from}) => toPeerReport(toPublicReport(report(), {withDigests: true}), from),
	contacts: () => contacts?.() ?? [],
	async snapshot(request, context) {
		await snapshots.serve(request, {...context, send: snapshot => context.line(JSON.stringify(snapshot))});
		return {text: ''};
	},
	checkSnapshot: async ({id}) => ({text: JSON.stringify(await snapshots.check(id))}),
	async coverage({line}) {
		const coverage = await readCoverage();
		// One line for all paths could exceed the client's limit.
		for (const each of coverage ? [{...coverage, outdated: []}, ...coverage.outdated] : [])
			line(JSON.stringify(each));
		return {text: ''};
	},
});

/** A handler of any endpoint. `Services` has checked its real signature against the table. */
type BoundHandler = <Result>(...args: unknown[]) => Promise<Result>;

const bindHandler = (services: Services, handler: string): BoundHandler => {
	const [name, method] = handler.split('.') as [keyof Services, string];
	const service = services[name] as Readonly<Record<string, BoundHandler>>;
	return async (...args) => service[method]!(...args);
};

/** Only root can open the control socket. */
const controlRoute = (path: string, endpoint: ControlEndpoint, services: Services): Route => {
	const {kind, isText, request, maxBodyBytes = CONTROL_BODY_BYTES} = endpoint;
	const call = bindHandler(services, endpoint.handler);
	const base: RouteBase = {path, transports: ['socket']};
	if (kind === 'query')
		return isText
			? {...base, kind, contentType: TEXT_TYPE, query: call}
			: {...base, kind, contentType: JSON_TYPE, query: async () => toJsonText(await call())};
	const run = async (body: unknown, context: ControlContext): Promise<ControlResult> => {
		if (request === undefined) return call(context);
		const decoded = decodeValue(body, request);
		if (decoded.ok) return call(decoded.value, context);
		throw new HekafsError('HEKAFS_USAGE', `invalid request: ${decoded.problem}`, {
			remedy: 'Use the hfs_config of the same version as hekafsd.',
		});
	};
	return {...base, kind: 'operation', maxBodyBytes, run};
};

const peerRoute = (path: string, endpoint: PeerEndpoint, services: Services): Route => {
	const {kind = 'peer', request} = endpoint;
	const call = bindHandler(services, endpoint.handler);
	const base = {...endpoint, path, transports: ['tls']} as const;
	const parse = (body: Uint8Array): object => {
		if (request === undefined) return {};
		const decoded = decodeJson(body, request, endpoint.maxBodyBytes?.members ?? PEER_MAX_BODY_BYTES);
		if (decoded.ok) return decoded.value;
		throw new HekafsError('HEKAFS_PEER_INVALID', `invalid request body: ${decoded.problem}`, {
			remedy: 'Run the same version of HekaFS on all nodes.',
		});
	};
	switch (kind) {
		case 'peer':
			return {...base, kind, handle: async (body, {from, signal}) => call({...parse(body), from}, {signal})};
		case 'download':
			return {...base, kind, handle: async (body, send, signal) => call(parse(body), send, signal)};
		case 'enrollment':
			return {...base, kind, handle: async (body, certificate) => call(parse(body), certificate)};
	}
};

/** Builds the route table. Each path appears once. */
export const buildRouteTable = (handlers: RouteHandlers): readonly Route[] => {
	const services = {...handlers, local: createLocalService(handlers)};
	return [
		...statusRoutes(handlers),
		...Object.entries(PEER_ENDPOINTS).map(([path, endpoint]) => peerRoute(path, endpoint, services)),
		...Object.entries(CONTROL_ENDPOINTS).map(([path, endpoint]) => controlRoute(path, endpoint, services)),
	];
};
