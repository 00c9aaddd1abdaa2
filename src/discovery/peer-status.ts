/** Parses the output of `gluster --xml peer status`. Pure: it returns members or a problem, and never throws. */
import {XMLParser} from 'fast-xml-parser';
import {isAddress} from '../membership/address.ts';
import {sanitizeText} from '../membership/decode.ts';
import {type NodeUuid, parseNodeUuid} from '../membership/ids.ts';
import {type Member} from '../membership/report.ts';

/** Arguments of the `gluster` command whose output is parsed here. */
export const PEER_STATUS_ARGUMENTS = ['--mode=script', '--xml', 'peer', 'status'] as const;

/** A thousand peers print 400 KB. */
const MAX_OUTPUT_CHARS = 2 * 1024 * 1024;
const MAX_PEERS = 1024;
const MAX_ADDRESSES = 16;
const MAX_QUOTED = 200;
/** glusterd shows this for a probed host whose UUID it doesn't know yet. */
const NO_UUID = '00000000-0000-0000-0000-000000000000';

export interface ProgramOutput {
	readonly exitCode: number;
	readonly stdout: string;
	readonly stderr: string;
}

export type PeerStatus =
	| {
			readonly kind: 'members';
			readonly members: readonly Member[];
			/** Peers listed without a UUID because `gluster peer probe` has not finished. They cannot be polled. */
			readonly unidentified: readonly string[];
	  }
	| {readonly kind: 'problem'; readonly problem: string};

type Xml = Readonly<Record<string, unknown>>;

// Entities and attributes stay text, numbers stay strings: glusterd uses neither, and hostile input might.
const parser = new XMLParser({
	ignoreAttributes: true,
	parseTagValue: false,
	processEntities: false,
	trimValues: true,
	isArray: (_name, path) =>
		path === 'cliOutput.peerStatus.peer' || path === 'cliOutput.peerStatus.peer.hostnames.hostname',
});

const problem = (text: string): PeerStatus => ({
	kind: 'problem',
	problem: `gluster peer status: ${sanitizeText(text.trim(), MAX_QUOTED)}`,
});

const asObject = (value: unknown): Xml | undefined =>
	typeof value === 'object' && value !== null && !Array.isArray(value) ? (value as Xml) : undefined;
const asText = (value: unknown): string => (typeof value === 'string' ? value : '');
const asList = (value: unknown): readonly unknown[] => (Array.isArray(value) ? value : []);

/** `hostname` is the name that glusterd uses, `hostnames` all of them. */
const readAddresses = (peer: Xml): readonly string[] => {
	const all = [peer['hostname'], ...asList(asObject(peer['hostnames'])?.['hostname'])].map(asText);
	return [...new Set(all.filter(isAddress))].slice(0, MAX_ADDRESSES);
};

/** Whether the output is complete: the parser accepts truncated text, and members would be missing. */
const isComplete = (text: string, peers: number): boolean =>
	text.trimEnd().endsWith('</cliOutput>') && text.split('<peer>').length - 1 === peers;

const parseXml = (text: string): Xml | undefined => {
	try {
		return asObject((parser.parse(text) as Xml)['cliOutput']);
	} catch {
		return undefined;
	}
};

const readPeers = (peers: readonly unknown[]): PeerStatus => {
	const members = new Map<NodeUuid, Member>();
	const unidentified: string[] = [];
	for (const entry of peers) {
		const peer = asObject(entry) ?? {};
		const uuid = parseNodeUuid(asText(peer['uuid']));
		const addresses = readAddresses(peer);
		if (uuid === undefined) return problem('a peer has no valid UUID');
		// A peer with an invalid name cannot be polled, but still counts as a member: it may belong to a filesystem.
		if (uuid === NO_UUID) unidentified.push(addresses[0] ?? 'a peer without a valid name');
		else members.set(uuid, {uuid, addresses, connected: asText(peer['connected']) === '1'});
	}
	return {kind: 'members', members: [...members.values()], unidentified};
};

/**
 * Extracts the members from the command's output, which never includes the local node. A single node prints an empty
 * `<peerStatus/>`. If glusterd is down, the command prints plain text and exits with 1, even with `--xml`
 * (docs/design/GLUSTER.md).
 */
export const parsePeerStatus = ({exitCode, stdout, stderr}: ProgramOutput): PeerStatus => {
	if (stdout.length > MAX_OUTPUT_CHARS) return problem(`output exceeds ${MAX_OUTPUT_CHARS} characters`);
	if (exitCode !== 0) return problem(stdout.trim() || stderr.trim() || `exited with status ${exitCode}`);
	if (stdout.includes('<!')) return problem('output contains unexpected XML declarations');
	const output = parseXml(stdout);
	if (output === undefined) return problem('output is not the expected XML');
	if (asText(output['opRet']) !== '0')
		return problem(asText(output['opErrstr']) || `failed with opRet "${asText(output['opRet'])}"`);
	if (!('peerStatus' in output)) return problem('output has no peerStatus element');
	const peers = asList(asObject(output['peerStatus'])?.['peer']);
	if (!isComplete(stdout, peers.length)) return problem('XML output is truncated');
	if (peers.length > MAX_PEERS) return problem(`output lists more than ${MAX_PEERS} peers`);
	return readPeers(peers);
};
