/** The routes of hekafsd: the public status, and the control and peer endpoints bound to their handlers. */
import {type PeerValidator} from '../../deploy/validators/peer-validators.ts';
import {type MirrorCoverage} from '../../store/lease/coverage.ts';
import {type Snapshots} from '../../store/lease/snapshots.ts';
import {type NodeUuid} from '../../membership/ids.ts';
import {type PeerContact} from '../../membership/peer-answer.ts';
import {toAnonymousReport, toPublicReport, toPeerReport, type StatusReport} from '../../membership/report.ts';
import {sendJson, sendResponse} from './responses.ts';
import {CONTROL_ENDPOINTS, type ControlTable} from './control-endpoints.ts';
import {type ControlEndpoint, type ControlHandlerOf, type PeerHandlerOf} from './endpoint.ts';
import {PEER_ENDPOINTS, type PeerTable} from './peer-endpoints.ts';
import {renderPage, PAGE_HEADERS} from './page/document.ts';
import {renderSections} from './page/sections.ts';
import {type PageState} from './page/source.ts';
import {EventStreams} from './page/events.ts';
import {
	type Authentication,
	type BoundHandler,
	handleOperation,
	handlePeerRequest,
	type HttpTransport,
	type Route,
} from './request-handler.ts';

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
	/** See `ValidatorExchange`. */
	readonly peerValidators?: {
		list(): readonly PeerValidator[];
		refresh(nodes?: readonly NodeUuid[]): Promise<void>;
	};
	/** See `LastBackup.record`. */
	readonly recordBackup?: (asOf: string) => Promise<void>;
	readonly snapshots: Pick<Snapshots, 'serve' | 'check'>;
	readonly readCoverage: () => Promise<MirrorCoverage | undefined>;
}

const TEXT_TYPE = 'text/plain; charset=utf-8';
const PUBLIC: readonly HttpTransport[] = ['tcp', 'socket'];
const GET = ['GET', 'HEAD'];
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
}: RouteHandlers): readonly Route[] => {
	const eventStreams = new EventStreams();
	const getPageState = (): PageState => {
		const state = page();
		return {...state, report: toAnonymousReport(state.report), contacts: contacts?.()};
	};
	const route = (path: string, methods: readonly string[], handle: Route['handle']): Route => ({
		path,
		transports: PUBLIC,
		methods,
		handle,
	});
	return [
		route('/', GET, ({request, response}) => {
			if (request.headers.accept?.includes('text/html') === true)
				sendResponse(response, 200, 'text/html; charset=utf-8', renderPage(getPageState()), PAGE_HEADERS);
			else sendResponse(response, 200, TEXT_TYPE, indexText(report()), {vary: 'accept'});
		}),
		route('/v1/events', ['GET'], ({response, signal}) =>
			eventStreams.serve(response, {sections: () => renderSections(getPageState()), signal}),
		),
		route('/v1/status', GET, ({response, transport}) => {
			onStatusRequest?.();
			sendJson(response, 200, transport === 'socket' ? report() : toAnonymousReport(report()));
		}),
		route('/metrics', GET, async ({response}) => {
			onStatusRequest?.();
			sendResponse(response, 200, METRICS_TYPE, await metrics());
		}),
	];
};

/** The endpoints that only format this node's state. */
const createLocalService = ({
	report,
	contacts,
	peerValidators,
	recordBackup,
	snapshots,
	readCoverage,
}: RouteHandlers): Service<'local'> => ({
	peerReport: ({from}) => toPeerReport(toPublicReport(report(), {isForMember: true}), from),
	contacts: () => contacts?.() ?? [],
	async peerValidators({line}) {
		await peerValidators?.refresh();
		for (const each of peerValidators?.list() ?? []) line(JSON.stringify(each));
		return {text: ''};
	},
	async validatorsChanged({from}) {
		await peerValidators?.refresh([from]);
		return {};
	},
	async snapshot(request, context) {
		await snapshots.serve(request, {...context, send: snapshot => context.line(JSON.stringify(snapshot))});
		return {text: ''};
	},
	checkSnapshot: async ({id}) => ({text: JSON.stringify(await snapshots.check(id))}),
	async backedUp({asOf}) {
		await recordBackup?.(asOf);
		return {text: ''};
	},
	async coverage({line}) {
		const coverage = await readCoverage();
		// One line for all paths could exceed the client's limit.
		for (const each of coverage ? [{...coverage, outdated: []}, ...coverage.outdated] : [])
			line(JSON.stringify(each));
		return {text: ''};
	},
});

const bindHandler = (services: Services, handler: string): BoundHandler => {
	const [name, method] = handler.split('.') as [keyof Services, string];
	const service = services[name] as Readonly<Record<string, BoundHandler>>;
	return async (...args) => service[method]!(...args);
};

/** Only root can open the control socket. */
const controlRoute = (path: string, endpoint: ControlEndpoint, call: BoundHandler): Route => ({
	path,
	transports: ['socket'],
	methods: endpoint.kind === 'query' ? GET : ['POST'],
	async handle(exchange) {
		if (endpoint.kind !== 'query') await handleOperation(endpoint, call, exchange);
		else if (endpoint.isText) sendResponse(exchange.response, 200, TEXT_TYPE, await call());
		else sendJson(exchange.response, 200, await call());
	},
});

/** Builds the route table. Each path appears once. */
export const buildRouteTable = (
	handlers: RouteHandlers,
	authentication: Authentication,
): readonly Route[] => {
	const services = {...handlers, local: createLocalService(handlers)};
	const peerRoutes = Object.entries(PEER_ENDPOINTS).map(([path, endpoint]): Route => {
		const call = bindHandler(services, endpoint.handler);
		return {
			path,
			transports: ['tls'],
			methods: ['POST'],
			handle: async exchange => handlePeerRequest(endpoint, call, exchange, authentication),
		};
	});
	const controlRoutes = Object.entries(CONTROL_ENDPOINTS).map(([path, endpoint]) =>
		controlRoute(path, endpoint, bindHandler(services, endpoint.handler)),
	);
	return [...statusRoutes(handlers), ...peerRoutes, ...controlRoutes];
};
