/** Runs all of the doctor's probes, mostly in parallel, and diagnoses the results. */
import {hostname} from 'node:os';
import {join} from 'node:path';
import {findBoundUuid} from '../../cluster/identity/bound-uuid.ts';
import {identifyEndpoint} from '../../cluster/identity/identify.ts';
import {type DaemonConfig} from '../../daemon/settings/config.ts';
import {withAssignedAddress} from '../../discovery/discover.ts';
import {
	MAX_PEER_NAMES_BYTES,
	parsePeerNames,
	PEER_NAMES_FILE,
	withRecordedName,
} from '../../discovery/peer-names.ts';
import {readNodeUuid} from '../../gluster/glusterd-info.ts';
import {isAddress, normalizeAddress} from '../../membership/address.ts';
import {type NodeUuid, parseNodeUuid} from '../../membership/ids.ts';
import {type Credentials} from '../../membership/keys/key-store.ts';
import {MAX_STATE_BYTES, type NodeState, parseNodeState} from '../../membership/node-state.ts';
import {type ServerSet} from '../../membership/server-set.ts';
import {runDiagnosticCommand} from '../../system/subprocess/command.ts';
import {runProbe, readFileHead} from './attempt.ts';
import {loadKeys, summarizeKeys} from './check-keys.ts';
import {checkMachine} from './check-machine.ts';
import {hfsConfigCommand} from './commands.ts';
import {diagnose, type Diagnosis} from './diagnose.ts';
import {getLocalServerSet} from './examine-trust.ts';
import {checkUsage} from './observe-usage.ts';
import {type CheckItem, createFinding, type Finding} from './finding.ts';
import {type LocalNodeObservation, type Observations} from './observations.ts';
import {observeDaemon, observeGlusterd, observeSettings} from './observe-daemon.ts';
import {checkFleet} from './observe-fleet.ts';
import {type KnownNode, observeMember, probeAddresses} from './observe-members.ts';
import {observeNetwork} from './observe-network.ts';
import {checkOwners} from './observe-owners.ts';

/** Timeout for probing all members. */
const MEMBERS_TIMEOUT_MS = 40_000;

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

/** Lists which of hekafsd and glusterd have a systemd unit. */
const listUnits = async (): Promise<readonly string[]> => {
	const known = ['hekafsd', 'glusterd'].map(async unit => {
		const result = await runDiagnosticCommand('systemctl', ['cat', unit]).catch(() => undefined);
		return result?.exitCode === 0 ? [unit] : [];
	});
	return (await Promise.all(known)).flat();
};

/** Reads the peers from glusterd's working directory, which also works while glusterd is down. */
const readPeerFiles = async ({glusterdDir}: DaemonConfig): Promise<readonly KnownNode[]> => {
	const pattern = '^(uuid|hostname[0-9]+)=';
	const {stdout} = await runDiagnosticCommand('grep', ['-rhE', pattern, join(glusterdDir, 'peers')]);
	const peers: Array<{uuid: NodeUuid; addresses: string[]}> = [];
	for (const line of stdout.split('\n')) {
		const [key, value = ''] = line.split('=');
		const uuid = parseNodeUuid(value);
		if (key === 'uuid' && uuid !== undefined) peers.push({uuid, addresses: []});
		else if (key !== 'uuid' && isAddress(value)) peers.at(-1)?.addresses.push(value);
	}
	return peers;
};

/** Lists all members and config servers except this node. */
export const listOtherNodes = (
	members: readonly KnownNode[],
	set: ServerSet | null,
	self: NodeUuid | null,
): readonly KnownNode[] => {
	const servers = (set?.servers ?? [])
		.filter(({uuid}) => !members.some(member => member.uuid === uuid))
		.map(({uuid, address}) => ({uuid, addresses: [address]}));
	return [...members, ...servers].filter(({uuid}) => uuid !== self);
};

/**
 * Finds glusterd's addresses that `hfs_config set-address` has superseded. glusterd connects to the first address in a
 * peer's file, whereas `gluster peer status` shows the one that another glusterd last sent (observed in GlusterFS 10.3).
 * GlusterFS 11 puts a further name before the assigned one, which is harmless if the peer answers there.
 */
const checkPeerAddresses = async (
	config: DaemonConfig,
	self: LocalNodeObservation,
	credentials: Credentials,
): Promise<Finding | undefined> => {
	const listOutdated = async ({uuid, addresses}: KnownNode): Promise<readonly string[]> => {
		const [address = uuid] = addresses;
		const assigned = credentials.keyring.findAddress(uuid) ?? address;
		if (normalizeAddress(assigned) === normalizeAddress(address)) return [];
		if (!addresses.includes(assigned)) return [address];
		const owner = await identifyEndpoint({address, port: config.peerPort}, credentials).catch(
			() => undefined,
		);
		return owner?.node === uuid ? [] : [address];
	};
	const outdated = (
		await Promise.all((await readPeerFiles(config).catch(() => [])).map(listOutdated))
	).flat();
	if (outdated.length === 0) return undefined;
	const text = `glusterd on this node still has the old ${outdated.length === 1 ? 'address' : 'addresses'} ${outdated.join(', ')}`;
	const command = hfsConfigCommand(self, 'repair-glusterd');
	return createFinding('glusterd-outdated', self.uuid ?? self.hostname, text, {command});
};

interface DoctorOptions extends Pick<LocalNodeObservation, 'run' | 'runIsDefault'> {
	readonly socketPath: string;
	readonly signal: AbortSignal;
}

/** A diagnosis, and the data that a support bundle adds to it. */
export interface DoctorResult extends Pick<Observations, 'report' | 'state'> {
	readonly diagnosis: Diagnosis;
	readonly config: DaemonConfig;
}

/** Runs all checks. Failed probes become part of the result. Finishes within 90 s even if probes hang. */
export const runDoctor = async ({socketPath, signal, ...instance}: DoctorOptions): Promise<DoctorResult> => {
	const {config, pid, path} = await observeSettings(instance.run);
	const {
		peerPort,
		listen,
		backend: {kind: backend},
	} = config;
	const [glusterdUuid, units] = await Promise.all([readLocalUuid(config), listUnits()]);
	let self = {...instance, uuid: glusterdUuid, hostname: hostname(), backend, httpPort: listen.port, units};
	const [state, {report, item: daemonItem}, glusterd] = await Promise.all([
		runProbe('state file', async () => readState(config.state)),
		observeDaemon(self, {socketPath, signal, pid}),
		backend === 'gluster' ? observeGlusterd(self) : undefined,
	]);
	const keys = await runProbe('key and keyring', async () => loadKeys(config.state, {self, report}));
	const credentials = keys.value?.credentials;
	self = {...self, uuid: findBoundUuid(state.value, credentials) ?? glusterdUuid};
	const set = getLocalServerSet({report, state});
	const others = await runProbe('members', async () => {
		const reported = report.value?.members ?? [];
		const known = glusterd?.members ?? (reported.length > 0 ? reported : await readPeerFiles(config));
		const all = listOtherNodes(known, set, self.uuid);
		if (all.length === 0 && glusterd?.members === undefined)
			throw new Error('neither glusterd nor hekafsd can list them');
		const recorded = parsePeerNames(
			await readFileHead(join(config.state, PEER_NAMES_FILE), MAX_PEER_NAMES_BYTES).catch(() => undefined),
		);
		return all.map(member => withAssignedAddress(withRecordedName(member, recorded), credentials?.keyring));
	});
	const list = backend === 'gluster' ? (others.value ?? []) : [];
	const brickPort = state.value?.brick?.port;
	const ownPorts = [listen.port, brickPort ?? 0].filter(port => port > 0);
	const query = {self: self.uuid, set, peerPort, credentials, ownPorts, signal};
	const allPorts = [peerPort, config.brickPort, ...(set?.servers ?? []).map(({port}) => port)];
	const observeMembers = async () => Promise.all(list.map(async member => observeMember(member, query)));
	const [machine, network, listAddresses, members] = await Promise.all([
		checkMachine({config, path, self, report, state}),
		observeNetwork(config, brickPort, list),
		backend === 'gluster' && credentials ? probeAddresses(list, allPorts, {...query, credentials}) : () => [],
		others.value === undefined ? others : runProbe('members', observeMembers, MEMBERS_TIMEOUT_MS),
	]);
	// The requests to the members may have supplied newer keyring records.
	const trust = {keys: summarizeKeys(credentials, self.uuid), addresses: listAddresses()};
	const reports = [report, ...(members.value ?? []).map(member => member.report)].flatMap(
		({value}) => value ?? [],
	);
	const items: ReadonlyArray<CheckItem | undefined> = [
		...machine,
		...(report.value === undefined
			? []
			: await checkUsage(reports, {state: config.state, socketPath, signal})),
		daemonItem,
		...(await checkOwners(report.value, {state: config.state, socketPath, signal})),
		...(await checkFleet(report.value, {socketPath, signal})),
		glusterd?.item,
		keys.value === undefined ? {check: 'keys', text: keys.problem} : keys.value.item,
		glusterd && credentials && (await checkPeerAddresses(config, self, credentials)),
	];
	const observed = {...network, ...trust, self, report, state, members};
	return {
		diagnosis: diagnose(
			observed,
			items.filter(item => item !== undefined),
		),
		config,
		report,
		state,
	};
};
