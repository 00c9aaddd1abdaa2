/** Runs all of the doctor's probes, mostly in parallel, and collects the results. */
import {networkInterfaces, hostname} from 'node:os';
import {join} from 'node:path';
import {readRequestLimits} from '../fuse/request-limits.ts';
import {readNodeUuid} from '../gluster/glusterd-info.ts';
import {type NodeUuid, parseNodeUuid} from '../membership/ids.ts';
import {MAX_STATE_BYTES, type NodeState, parseNodeState} from '../membership/node-state.ts';
import {type Member} from '../membership/report.ts';
import {type ServerSet} from '../membership/server-set.ts';
import {type DaemonConfig} from '../settings/config.ts';
import {type NameSeen, type Observations} from './observations.ts';
import {ask, attempt, readSmall} from './attempt.ts';
import {ownSet} from './examine-trust.ts';
import {type DaemonSeen, seeDaemon, seeSettings} from './observe-daemon.ts';
import {identifyHolders, loadKeys, probeAddresses, summarizeKeys} from './observe-keys.ts';
import {hasOpenssl, seeDisk, seeFuse, seeLeftovers, seePrograms, seeXattr} from './observe-machine.ts';
import {
	everybody,
	membersOnDisk,
	membersUnknown,
	seeGlusterd,
	seeMembers,
	type Membership,
} from './observe-members.ts';
import {
	blockingRoutes,
	findOccupant,
	resolveName,
	seeFirewall,
	seeListening,
	wayTo,
} from './observe-network.ts';

/** Timeout of one probe, which may run several commands. */
const LOOK_MS = 20_000;
/** Timeout for probing all members. */
const MEMBERS_MS = 40_000;

const ownInterfaces = () =>
	Object.values(networkInterfaces())
		.flatMap(list => list ?? [])
		.filter(({internal}) => !internal);

/** An address by which others may reach this machine. */
const ownAddress = (): string =>
	ownInterfaces().find(({family}) => family === 'IPv4')?.address ?? '127.0.1.1';

const seeState = async (directory: string): Promise<NodeState | null> => {
	const file = join(directory, 'state.json');
	const read = parseNodeState((await readSmall(file, MAX_STATE_BYTES + 1)) ?? null);
	if (read.kind === 'invalid') throw new Error(`${file}: ${read.problem}`);
	return read.kind === 'state' ? read.state : null;
};

const ownUuid = async ({glusterdDir, state}: DaemonConfig): Promise<NodeUuid | null> => {
	let known;
	try {
		known = readNodeUuid(glusterdDir);
	} catch {
		// A damaged file must not abort the diagnosis.
	}
	const stored =
		known ?? (await readSmall(join(state, 'node-uuid'), 64).catch(() => undefined))?.toString().trim();
	return parseNodeUuid(stored ?? '') ?? null;
};

const seeNames = async (
	members: ReadonlyArray<Pick<Member, 'uuid' | 'addresses'>>,
	own: string,
): Promise<readonly NameSeen[]> =>
	Promise.all(
		[{node: null, name: own}, ...members.map(({uuid, addresses}) => ({node: uuid, name: addresses[0]}))].map(
			async ({node, name}) => ({name: name ?? '', node, ...(await resolveName(name ?? ''))}),
		),
	);

/** Measures the filesystems of hekafsd's directories, once per device. */
const seeDisks = async ({state, brickDir, log, run}: DaemonConfig): Promise<Observations['disks']> => {
	const places: ReadonlyArray<readonly [what: string, directory: string]> = [
		['state and mirror', state],
		['bricks', brickDir],
		['logs', log],
		['run directory', run],
	];
	const seen = await Promise.all(
		places.map(async ([what, directory]) =>
			attempt(what, LOOK_MS, async () => seeDisk(what, directory, log)),
		),
	);
	return seen.filter(
		(one, i) =>
			one.kind === 'unseen' ||
			seen.findIndex(other => other.kind === 'seen' && other.value.device === one.value.device) === i,
	);
};

/** Lists which of hekafsd and glusterd have a systemd unit. */
const seeUnits = async (): Promise<readonly string[]> => {
	const known = await Promise.all(
		['hekafsd', 'glusterd'].map(async unit => {
			const shown = await ask('systemctl', ['cat', unit]).catch(() => undefined);
			return shown?.exitCode === 0 ? [unit] : [];
		}),
	);
	return known.flat();
};

/** Lists every name in use for each node. Mounts use the names in the server set, even for this node's own brick. */
const namesInUse = (
	members: ReadonlyArray<Pick<Member, 'uuid' | 'addresses'>>,
	set: ServerSet | null,
): ReadonlyArray<Pick<Member, 'uuid' | 'addresses'>> => {
	const all = [...(set?.servers ?? []).map(({uuid, address}) => ({uuid, addresses: [address]})), ...members];
	return [...new Set(all.map(({uuid}) => uuid))].map(uuid => ({
		uuid,
		addresses: all.flatMap(one => (one.uuid === uuid ? one.addresses : [])),
	}));
};

/** Lists the members from the first available source: glusterd, hekafsd, or glusterd's files. */
const knownMembers = async (
	{members}: Membership,
	{report}: DaemonSeen,
	{glusterdDir}: DaemonConfig,
): Promise<readonly Member[]> => {
	if (members !== undefined) return members;
	if (report.kind === 'seen' && report.value.members.length > 0) return report.value.members;
	return membersOnDisk(glusterdDir);
};

export interface CollectOptions {
	readonly run: string;
	readonly runIsDefault: boolean;
	readonly socketPath: string;
	readonly signal: AbortSignal;
}

/** Collects all observations. Failed probes become part of the result. Finishes within 90 s even if probes hang. */
export const collect = async ({
	run,
	runIsDefault,
	socketPath,
	signal,
}: CollectOptions): Promise<Observations> => {
	const {config, problems, pid, path} = await seeSettings(run);
	const isGluster = config.backend.kind === 'gluster';
	const state = await attempt('state file', LOOK_MS, async () => seeState(config.state));
	const [uuid, fuse, daemon, membership, disks, programs, xattr, firewall, units, listening] =
		await Promise.all([
			ownUuid(config),
			attempt('/dev/fuse', LOOK_MS, seeFuse),
			seeDaemon(socketPath, pid, signal),
			seeGlusterd(),
			seeDisks(config),
			attempt('GlusterFS programs', LOOK_MS, async () => seePrograms(path)),
			attempt('extended attributes', LOOK_MS, async () => seeXattr(config)),
			seeFirewall(),
			seeUnits(),
			attempt('listening ports', LOOK_MS, seeListening),
		]);
	const keys = await attempt('key and keyring', LOOK_MS, async () => loadKeys(config.state));
	const credentials =
		keys.kind === 'seen' && keys.value.kind === 'loaded' ? keys.value.credentials : undefined;
	const set = ownSet({report: daemon.report, state});
	const others = await attempt('members', LOOK_MS, async () => {
		const all = everybody(await knownMembers(membership, daemon, config), set, uuid);
		if (all.length === 0 && membership.members === undefined) throw membersUnknown();
		return all;
	});
	const list = others.kind === 'seen' ? others.value : [];
	const ownBrick = state.kind === 'seen' ? state.value?.brick : undefined;
	const ports = [config.peerPort, config.brickPort, ...(set?.servers ?? []).map(({port}) => port)];
	const [probes, names, members, leftovers] = await Promise.all([
		isGluster && credentials ? probeAddresses(namesInUse(list, set), ports, credentials) : [],
		seeNames(list, config.address ?? hostname()),
		others.kind === 'unseen'
			? others
			: attempt('members', MEMBERS_MS, async () =>
					seeMembers(list, {
						self: uuid,
						set,
						peerPort: config.peerPort,
						credentials,
						ownPorts: [config.listen.port, ...(ownBrick == null ? [] : [ownBrick.port])].filter(
							port => port > 0,
						),
						signal,
					}),
				),
		attempt('mounts', LOOK_MS, async () => {
			if (daemon.report.kind === 'unseen') throw new Error(daemon.report.problem);
			const {state: gate, generation} = daemon.report.value.gate;
			if (gate === 'switching') throw new Error('hekafsd is switching to a new mount');
			// Until a mount succeeds, hekafsd retries with a new generation each time.
			if (generation === 0) throw new Error('hekafsd has not mounted the volume yet');
			return seeLeftovers(config, generation);
		}),
	]);
	const targets = names.flatMap(({node, addresses}) =>
		node === null ? [] : addresses.map(address => [node, address] as const),
	);
	return {
		self: {
			uuid,
			hostname: hostname(),
			run,
			runIsDefault,
			backend: isGluster ? 'gluster' : 'local',
			httpPort: config.listen.port,
			brickPort: ownBrick?.port ?? config.brickPort,
			units,
			address: ownAddress(),
			addresses: ownInterfaces().map(({address}) => address),
			firewall,
		},
		settings: problems,
		fuse,
		requestLimits: await attempt('FUSE request timeouts', LOOK_MS, async () =>
			Promise.resolve(readRequestLimits()),
		),
		hekafsd: daemon.hekafsd,
		report: daemon.report,
		state,
		// After the requests to the members, which may have supplied newer keyring records.
		keys: keys.kind === 'seen' ? {kind: 'seen', value: summarizeKeys(keys.value, uuid)} : keys,
		addresses: credentials ? identifyHolders(probes, credentials, uuid) : [],
		hasOpenssl: await attempt('openssl', LOOK_MS, async () => hasOpenssl(path)),
		glusterd: membership.glusterd,
		programs,
		disks,
		xattr,
		leftovers,
		names,
		routes: await attempt('routes', LOOK_MS, async () => blockingRoutes(targets)),
		listening,
		occupiedPorts: await attempt('port owners', LOOK_MS, async () =>
			Promise.resolve([
				...findOccupant(config.listen.port, /^hekafsd/),
				...(ownBrick == null ? [] : findOccupant(ownBrick.port, /^glusterfsd$/)),
			]),
		),
		wayOut: await attempt('outbound route', LOOK_MS, async () => {
			if (targets.length === 0) throw new Error('no member name resolves on this node');
			return wayTo(targets.map(([, address]) => address));
		}),
		members,
	};
};
