/** Runs all of the doctor's probes, mostly in parallel, and collects the results. */
import {networkInterfaces, hostname} from 'node:os';
import {join} from 'node:path';
import {withAssignedAddress} from '../../discovery/discover.ts';
import {readRequestLimits} from '../../fuse/request-limits.ts';
import {readNodeUuid} from '../../gluster/glusterd-info.ts';
import {findBoundUuid} from '../../cluster/identity/bound-uuid.ts';
import {type NodeUuid, parseNodeUuid} from '../../membership/ids.ts';
import {type Credentials} from '../../membership/keys/key-store.ts';
import {MAX_STATE_BYTES, type NodeState, parseNodeState} from '../../membership/node-state.ts';
import {type Member} from '../../membership/report.ts';
import {type ServerSet} from '../../membership/server-set.ts';
import {type DaemonConfig} from '../../daemon/settings/config.ts';
import {readScrubRecord} from '../../repair/scrub/scrub-state.ts';
import {type NameObservation, type Observations} from './observations.ts';
import {runProbe, readFileHead} from './attempt.ts';
import {getLocalServerSet} from './examine-trust.ts';
import {type DaemonObservation, observeDaemon, observeSettings} from './observe-daemon.ts';
import {identifyHolders, loadKeys, probeAddresses, summarizeKeys} from './observe-keys.ts';
import {
	hasOpenssl,
	observeDisk,
	observeFuse,
	findFileMounts,
	findStaleMounts,
	observePrograms,
	observeXattr,
} from './observe-machine.ts';
import {
	listOtherNodes,
	readPeerFiles,
	membersUnknownError,
	observeGlusterd,
	observeMembers,
	type GlusterdObservation,
} from './observe-members.ts';
import {
	findBlockingRoutes,
	findOccupant,
	observeListeningPorts,
	findOutboundRoute,
	findIpv4Only,
} from './observe-network.ts';
import {runDiagnosticCommand} from '../../system/subprocess/command.ts';
import {resolveName, detectFirewall} from '../../cluster/api/reach.ts';
import {normalizeAddress, preferIpv4} from '../../membership/address.ts';
import {listLocalAddresses} from '../../cluster/identity/record.ts';
import {identifyEndpoint} from '../../cluster/identity/identify.ts';
import {
	MAX_PEER_NAMES_BYTES,
	parsePeerNames,
	PEER_NAMES_FILE,
	withRecordedName,
} from '../../discovery/peer-names.ts';
import {detectApt} from '../../system/packages.ts';

/** Timeout of one probe, which may run several commands. */
const PROBE_TIMEOUT_MS = 20_000;
/** Timeout for probing all members. */
const MEMBERS_TIMEOUT_MS = 40_000;

const listExternalInterfaces = () =>
	Object.values(networkInterfaces())
		.flatMap(list => list ?? [])
		.filter(({internal}) => !internal);

/** An address by which others may reach this machine. */
const guessLocalAddress = (): string => preferIpv4(listLocalAddresses())[0] ?? '127.0.1.1';

const readState = async (directory: string): Promise<NodeState | null> => {
	const file = join(directory, 'state.json');
	const read = parseNodeState((await readFileHead(file, MAX_STATE_BYTES + 1)) ?? null);
	if (read.kind === 'invalid') throw new Error(`${file}: ${read.problem}`);
	return read.kind === 'state' ? read.state : null;
};

const readLocalUuid = async ({glusterdDir, state}: DaemonConfig): Promise<NodeUuid | null> => {
	let known;
	try {
		known = readNodeUuid(glusterdDir);
	} catch {
		// A damaged file must not abort the diagnosis.
	}
	const stored =
		known ?? (await readFileHead(join(state, 'node-uuid'), 64).catch(() => undefined))?.toString().trim();
	return parseNodeUuid(stored ?? '') ?? null;
};

const resolveNames = async (
	members: ReadonlyArray<Pick<Member, 'uuid' | 'addresses'>>,
	own: string,
): Promise<readonly NameObservation[]> =>
	Promise.all(
		[{node: null, name: own}, ...members.map(({uuid, addresses}) => ({node: uuid, name: addresses[0]}))].map(
			async ({node, name}) => ({name: name ?? '', node, ...(await resolveName(name ?? ''))}),
		),
	);

/** Measures the filesystems of hekafsd's directories, once per device. */
const observeDisks = async ({state, brickDir, log, run}: DaemonConfig): Promise<Observations['disks']> => {
	const directories: ReadonlyArray<readonly [what: string, directory: string]> = [
		['state and mirror', state],
		['bricks', brickDir],
		['logs', log],
		['run directory', run],
	];
	const disks = await Promise.all(
		directories.map(async ([purpose, directory]) =>
			runProbe(purpose, PROBE_TIMEOUT_MS, async () => observeDisk(purpose, directory, log)),
		),
	);
	return disks.filter(
		(item, i) =>
			item.kind === 'unseen' ||
			disks.findIndex(other => other.kind === 'seen' && other.value.device === item.value.device) === i,
	);
};

/** Lists which of hekafsd and glusterd have a systemd unit. */
const listUnits = async (): Promise<readonly string[]> => {
	const known = await Promise.all(
		['hekafsd', 'glusterd'].map(async unit => {
			const result = await runDiagnosticCommand('systemctl', ['cat', unit]).catch(() => undefined);
			return result?.exitCode === 0 ? [unit] : [];
		}),
	);
	return known.flat();
};

/** Lists every name in use for each node. Mounts use the names in the server set, even for this node's own brick. */
const listNamesInUse = (
	members: ReadonlyArray<Pick<Member, 'uuid' | 'addresses'>>,
	set: ServerSet | null,
): ReadonlyArray<Pick<Member, 'uuid' | 'addresses'>> => {
	const all = [...(set?.servers ?? []).map(({uuid, address}) => ({uuid, addresses: [address]})), ...members];
	return [...new Set(all.map(({uuid}) => uuid))].map(uuid => ({
		uuid,
		addresses: all.flatMap(item => (item.uuid === uuid ? item.addresses : [])),
	}));
};

/** Lists the members from the first available source: glusterd, hekafsd, or glusterd's files. */
const listKnownMembers = async (
	{members}: GlusterdObservation,
	{report}: DaemonObservation,
	{glusterdDir}: DaemonConfig,
): Promise<readonly Member[]> => {
	if (members !== undefined) return members;
	if (report.kind === 'seen' && report.value.members.length > 0) return report.value.members;
	return readPeerFiles(glusterdDir);
};

/**
 * Lists glusterd's addresses that `hfs_config set-address` has superseded. glusterd connects to the first address in a
 * peer's file, whereas `gluster peer status` shows the one that another glusterd last sent (observed in GlusterFS 10.3).
 * GlusterFS 11 puts a further name before the assigned one, which is harmless if the peer answers there.
 */
const listOutdatedPeers = async (
	{glusterdDir, peerPort: port}: DaemonConfig,
	credentials: Credentials,
): Promise<readonly string[]> => {
	const check = async ({uuid, addresses}: Member): Promise<readonly string[]> => {
		const [address = uuid] = addresses;
		const assigned = credentials.keyring.findAddress(uuid) ?? address;
		if (normalizeAddress(assigned) === normalizeAddress(address)) return [];
		if (!addresses.includes(assigned)) return [address];
		const owner = await identifyEndpoint({address, port}, credentials).catch(() => undefined);
		return owner?.node === uuid ? [] : [address];
	};
	return (await Promise.all((await readPeerFiles(glusterdDir).catch(() => [])).map(check))).flat();
};

export interface CollectOptions {
	readonly run: string;
	readonly runIsDefault: boolean;
	readonly socketPath: string;
	readonly signal: AbortSignal;
}

/** Collects all observations. Failed probes become part of the result. Finishes within 90 s even if probes hang. */
export const collectObservations = async ({
	run,
	runIsDefault,
	socketPath,
	signal,
}: CollectOptions): Promise<Observations> => {
	const {config, problems, pid, path} = await observeSettings(run);
	const isGluster = config.backend.kind === 'gluster';
	const state = await runProbe('state file', PROBE_TIMEOUT_MS, async () => readState(config.state));
	const [glusterdUuid, fuse, daemon, membership, disks, programs, xattr, firewall, units, listening] =
		await Promise.all([
			readLocalUuid(config),
			runProbe('/dev/fuse', PROBE_TIMEOUT_MS, observeFuse),
			observeDaemon(socketPath, pid, signal),
			observeGlusterd(),
			observeDisks(config),
			runProbe('GlusterFS programs', PROBE_TIMEOUT_MS, async () => observePrograms(path)),
			runProbe('extended attributes', PROBE_TIMEOUT_MS, async () => observeXattr(config)),
			detectFirewall(),
			listUnits(),
			runProbe('listening ports', PROBE_TIMEOUT_MS, observeListeningPorts),
		]);
	const keys = await runProbe('key and keyring', PROBE_TIMEOUT_MS, async () => loadKeys(config.state));
	const credentials =
		keys.kind === 'seen' && keys.value.kind === 'loaded' ? keys.value.credentials : undefined;
	const uuid = findBoundUuid(state.kind === 'seen' ? state.value : null, credentials) ?? glusterdUuid;
	const set = getLocalServerSet({report: daemon.report, state});
	const others = await runProbe('members', PROBE_TIMEOUT_MS, async () => {
		const all = listOtherNodes(await listKnownMembers(membership, daemon, config), set, uuid);
		if (all.length === 0 && membership.members === undefined) throw membersUnknownError();
		const recorded = parsePeerNames(
			await readFileHead(join(config.state, PEER_NAMES_FILE), MAX_PEER_NAMES_BYTES).catch(() => undefined),
		);
		return all.map(member => withAssignedAddress(withRecordedName(member, recorded), credentials?.keyring));
	});
	const list = others.kind === 'seen' ? others.value : [];
	const ownBrick = state.kind === 'seen' ? state.value?.brick : undefined;
	const ports = [config.peerPort, config.brickPort, ...(set?.servers ?? []).map(({port}) => port)];
	const [probes, names, members, staleMounts] = await Promise.all([
		isGluster && credentials ? probeAddresses(listNamesInUse(list, set), ports, credentials) : [],
		resolveNames(list, config.address ?? hostname()),
		others.kind === 'unseen'
			? others
			: runProbe('members', MEMBERS_TIMEOUT_MS, async () =>
					observeMembers(list, {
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
		runProbe('mounts', PROBE_TIMEOUT_MS, async () => {
			if (daemon.report.kind === 'unseen') throw new Error(daemon.report.problem);
			const {state: gate, generation} = daemon.report.value.gate;
			if (gate === 'switching') throw new Error('hekafsd is switching to a new mount');
			// Until a mount succeeds, hekafsd retries with a new generation each time.
			if (generation === 0) throw new Error('hekafsd has not mounted the volume yet');
			return findStaleMounts(config, generation);
		}),
	]);
	const targets = names.flatMap(({node, addresses}) =>
		node === null ? [] : preferIpv4(addresses).map(address => [node, address] as const),
	);
	return {
		self: {
			uuid,
			hostname: hostname(),
			run,
			runIsDefault,
			hasApt: detectApt(),
			backend: isGluster ? 'gluster' : 'local',
			httpPort: config.listen.port,
			brickPort: ownBrick?.port ?? config.brickPort,
			units,
			address: guessLocalAddress(),
			addresses: listExternalInterfaces().map(({address}) => address),
			firewall,
		},
		settings: problems,
		fuse,
		requestLimits: await runProbe('FUSE request timeouts', PROBE_TIMEOUT_MS, async () =>
			Promise.resolve(readRequestLimits()),
		),
		hekafsd: daemon.hekafsd,
		report: daemon.report,
		state,
		// After the requests to the members, which may have supplied newer keyring records.
		keys: keys.kind === 'seen' ? {kind: 'seen', value: summarizeKeys(keys.value, uuid)} : keys,
		addresses: credentials ? identifyHolders(probes, credentials, uuid) : [],
		hasOpenssl: await runProbe('openssl', PROBE_TIMEOUT_MS, async () => hasOpenssl(path)),
		glusterd: membership.glusterd,
		outdatedPeers: credentials ? await listOutdatedPeers(config, credentials) : [],
		programs,
		disks,
		xattr,
		oversizedPaths: (await readScrubRecord(config.state, readFileHead))?.oversizedPaths ?? [],
		staleMounts,
		fileMounts: await runProbe('bind mounts', PROBE_TIMEOUT_MS, async () => findFileMounts(config)),
		names,
		routes: await runProbe('routes', PROBE_TIMEOUT_MS, async () => findBlockingRoutes(targets)),
		listening,
		ipv4Only: findIpv4Only(config.listen),
		occupiedPorts: await runProbe('port owners', PROBE_TIMEOUT_MS, async () =>
			Promise.resolve([
				...findOccupant(config.listen.port, /^hekafsd/),
				...(ownBrick == null ? [] : findOccupant(ownBrick.port, /^glusterfsd$/)),
			]),
		),
		outboundRoute: await runProbe('outbound route', PROBE_TIMEOUT_MS, async () => {
			if (targets.length === 0) throw new Error('no member name resolves on this node');
			return findOutboundRoute(targets.map(([, address]) => address));
		}),
		members,
	};
};
