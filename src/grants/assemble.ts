/** Assembles the parts of a member that serve grants, and binds them to the endpoints. */
import {hostname} from 'node:os';
import {type MemberLog} from '../cluster/api/control-handlers.ts';
import {type ClusterDependencies, type ClusterParts} from '../cluster/assemble.ts';
import {isLocalOnly} from '../membership/address.ts';
import {type NodeUuid} from '../membership/ids.ts';
import {hasServer} from '../membership/server-set.ts';
import {type GrantLine} from '../store/audit.ts';
import {bindBackingCalls} from '../system/backing/backing.ts';
import {HekafsError} from '../system/errors.ts';
import {times} from '../system/times.ts';
import {unrefClock} from '../system/util/wait.ts';
import {CommandService} from './deployer/service.ts';
import {type GrantHandlers} from './endpoints.ts';
import {FollowerService} from '../delivery/feed/follower-service.ts';
import {Fleet} from '../delivery/fleet/fleet.ts';
import {Gateway} from './gateway.ts';
import {PrivateReads} from './private-reads.ts';
import {type MemberContact} from './protocol.ts';
import {getExpiryMs, type GrantEntry, toAuditLines} from './records.ts';
import {GrantRegistry, POLL_MS} from './registry.ts';
import {GrantService} from './service.ts';

/** Without connected holders, the copy serves only `recover` and the audit log, and members are notified of changes. */
const IDLE_POLL_MS = 20 * times.fallbackMs;

/** Dependencies of `assembleGrants`. */
export interface GrantDependencies extends ClusterDependencies {
	readonly settings: ClusterDependencies['settings'] & {readonly controlSocket: string};
	readonly cluster: ClusterParts;
}

/** A node of the local backend has no keyring, and is its only member. */
const listMembers = ({node, keys, discovery, settings}: GrantDependencies): readonly MemberContact[] =>
	[...new Set([node.self, ...keys.keyring.validKeys.map(key => key.node)])].toSorted().map(uuid => {
		const valid = keys.keyring.findValidKeys(uuid);
		const addresses = discovery.listAddresses(uuid).toSorted();
		return {
			node: uuid,
			keys: valid.length > 0 ? valid.map(({fingerprint}) => fingerprint) : [keys.key.fingerprint],
			// A server without peers knows itself only by a loopback address.
			addresses: addresses.every(isLocalOnly)
				? [...new Set([...addresses, valid.at(-1)?.name ?? hostname()])]
				: addresses,
			port: settings.peerPort,
			isServer: node.state !== undefined && hasServer(node.state.set, uuid),
		};
	});

const createAuditLog = (registry: GrantRegistry): MemberLog => ({
	lines: () => toAuditLines(registry.entries),
	follow(onLine) {
		const identify = ({grant, operation}: GrantLine): string => `${grant.id} ${operation}`;
		const seen = new Set(toAuditLines(registry.entries).map(identify));
		return registry.changed.subscribe(() => {
			for (const line of toAuditLines(registry.entries))
				if (seen.size < seen.add(identify(line)).size) onLine(line);
		});
	},
});

/** Returns the other members that are not known to be down. */
const listPeers = ({discovery}: GrantDependencies): NodeUuid[] =>
	discovery
		.members()
		.flatMap(({uuid, answers, joined}) => (answers === false || joined === false ? [] : [uuid]));

const createFleet = (
	dependencies: GrantDependencies,
	registry: GrantRegistry,
	{hub}: FollowerService,
): Fleet => {
	const {settings, node, keys, client, store, discovery, cluster} = dependencies;
	let known = {
		entries: registry.entries.slice(0, 0) as readonly GrantEntry[],
		byId: new Map<string, GrantEntry>(),
	};
	return new Fleet({
		self: node.self,
		state: settings.state,
		tasks: node.tasks,
		client: client.pooled,
		source: store.changes.tree,
		hooks: cluster.plugins.hooks,
		events: [hub.changed, cluster.pluginsChanged, registry.changed, node.gateChanged],
		listFollowers: async () => hub.list(),
		// A clone would report the followers of its original as lost.
		listPeers: () => (dependencies.machine.suspension === undefined ? listPeers(dependencies) : []),
		isMember: uuid => uuid === node.self || keys.keyring.findValidKeys(uuid).length > 0,
		hasResponded: member => discovery.members().find(({uuid}) => uuid === member)?.answers,
		findGrant(id) {
			const {entries} = registry;
			if (known.entries !== entries)
				known = {entries, byId: new Map(entries.map(each => [each.grant.id, each]))};
			const entry = known.byId.get(id);
			if (entry === undefined || entry.revoke !== undefined) return undefined;
			const {name, forgetAfterMs} = entry.create;
			return {name, forgetAfterMs, hasExpired: getExpiryMs(entry) <= Date.now()};
		},
		mayHaveMachines: () =>
			registry.grants.some(({read}) => read.length > 0) ||
			discovery.reports().some(({plugins}) => (plugins?.hooks.length ?? 0) > 0),
	});
};

/** Sends the last contacts to the other members, so that `grant list` has them while this one is off. */
const shareContacts = (dependencies: GrantDependencies, registry: GrantRegistry, gateway: Gateway): void => {
	const atLeastEveryMs = (): number => (gateway.isInUse ? IDLE_POLL_MS : Infinity);
	const schedule = {on: [registry.contacted], atLeastEveryMs, pauseMs: times.grantPingMs};
	dependencies.node.tasks.run('share the contacts of grants', schedule, async () => {
		const contacts = gateway.listContacts();
		// A member that misses them gets them with the next contact.
		await Promise.allSettled([
			registry.mergeContacts(contacts),
			...listPeers(dependencies).map(async peer =>
				dependencies.client.poll(peer, '/v1/peer/grant-contacts', {contacts}, times.lostHostMs),
			),
		]);
	});
};

/** Creates the parts. They do nothing until the gate opens or a holder connects. */
export const assembleGrants = (dependencies: GrantDependencies) => {
	const {settings, node, keys, client, store, discovery, cluster} = dependencies;
	const {log, gate} = node.ports;
	const registry = new GrantRegistry({
		self: node.self,
		stateDirectory: settings.state,
		clock: node.ports,
		getVolume: () =>
			node.current && {
				filesystem: node.current.set?.filesystemId ?? 'local',
				backing: node.current.backingFor('grants'),
			},
		getGateState: () => gate.view().state,
		log,
	});
	const reads = new PrivateReads({
		self: node.self,
		tasks: node.tasks,
		getFiles: () =>
			node.current && bindBackingCalls(node.current.backingFor('grants'), () => times.unresponsiveGraceMs),
		openForWriting: async () => registry.openForWriting(),
	});
	const service: GrantService = new GrantService({
		self: node.self,
		mountpoint: settings.mountpoint,
		registry,
		reads,
		listMembers: () => listMembers(dependencies),
		listContacts: () => gateway.listContacts(),
		askPeer: async peer => client.sendOnce(peer, '/v1/peer/grants', {}, times.lostHostMs),
	});
	const followers = new FollowerService({
		self: node.self,
		source: store.changes.tree,
		mountpoint: settings.mountpoint,
		tasks: node.tasks,
		client: client.pooled,
		hooks: cluster.plugins.hooks,
		listGrants: () => registry.grants,
		listExpiredGrants: () => registry.expiredGrants,
		recordRead: async context => reads.addFollower(context),
		listPeers: () => listPeers(dependencies),
		listSilencesMs() {
			const down = new Set(
				discovery.members().flatMap(({uuid, answers}) => (answers === false ? [uuid] : [])),
			);
			return discovery.listContacts().flatMap(({uuid, ageMs}) => (down.has(uuid) ? [ageMs] : []));
		},
	});
	const commands = new CommandService({
		mountpoint: settings.mountpoint,
		socketPath: settings.controlSocket,
		log,
	});
	const handlers: GrantHandlers = {
		...followers.handlers,
		'/v1/grant/session': (_request, context) => service.streamSession(context),
		'/v1/grant/command': (input, context) => commands.run(input, context),
	};
	const gateway: Gateway = new Gateway({
		credentials: keys,
		registry,
		handlers,
		redeem: async (token, applicant) => service.redeem(token, applicant),
		clock: unrefClock,
		log,
	});
	keys.subscribe(() => service.updateMembers());
	let hasFailed = false;
	const schedule = {
		on: [node.gateChanged, gateway.usageChanged],
		atLeastEveryMs() {
			if (gateway.isInUse) return hasFailed ? times.tickMs : POLL_MS;
			return hasFailed ? times.fallbackMs : IDLE_POLL_MS;
		},
		pauseMs: times.tickMs,
	};
	node.tasks.run('read the grants', schedule, async () => {
		if (!gateway.isInUse && gate.view().state !== 'open') return;
		service.updateMembers();
		hasFailed = false;
		await registry.sync().catch((error: unknown) => {
			// The control loop reports the problems of the mount.
			if (!(error instanceof HekafsError)) throw error;
			hasFailed = true;
		});
	});
	shareContacts(dependencies, registry, gateway);
	const fleet = createFleet(dependencies, registry, followers);
	return {registry, service, followers, fleet, gateway, reads, auditLog: createAuditLog(registry)};
};

export type GrantParts = ReturnType<typeof assembleGrants>;
