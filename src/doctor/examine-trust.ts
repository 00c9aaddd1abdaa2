/** Checks this node's key and keyring, and finds the nodes that have to join the cluster. Pure. */
import {type Reason} from '../membership/reason.ts';
import {reasonFor} from '../membership/reasons.ts';
import {hasServer, type ServerSet} from '../membership/server-set.ts';
import {hfs, printJoin} from './commands.ts';
import {found, joined, judged} from './examine-machine.ts';
import {type Examined, finding, type Finding, here, quote, type Remedy, there} from './finding.ts';
import {type KeysSeen, type MemberSeen, type Observations} from './observations.ts';

/** Formats a node as `name (UUID)`. */
export const nodeName = ({name, uuid}: Pick<MemberSeen, 'name' | 'uuid'>): string => `${name} (${uuid})`;

/** Returns the server set from hekafsd's report, or from the state file if there is no report. */
export const ownSet = ({report, state}: Pick<Observations, 'report' | 'state'>): ServerSet | null =>
	report.kind === 'seen' ? report.value.set : state.kind === 'seen' ? (state.value?.set ?? null) : null;

const keyFindings = (keys: KeysSeen, seen: Observations): readonly Finding[] => {
	if (!('file' in keys)) return [];
	const file = quote(keys.file);
	const rotate = hfs(seen.self, 'rotate-key');
	const restrict = `chown root ${file} && chmod 600 ${file}`;
	const remedies = {
		'key-exposed':
			seen.report.kind === 'seen' && seen.report.value.set !== null
				? here(
						`${restrict} && ${rotate}`,
						'Restrict access to the file, and rotate the key, which may have been copied.',
					)
				: here(
						restrict,
						`Restrict access to the file. The key may have been copied, so run \`${rotate}\` once the filesystem is mounted.`,
					),
		'key-invalid': here(
			`mv ${file} ${file}.damaged`,
			'Move the file away and restart hekafsd, which generates a new key. Then run `hfs_config token` on a member and `hfs_config join TOKEN` here.',
		),
		'keyring-invalid': here(
			`mv ${file} ${file}.damaged`,
			'Move the file away and restart hekafsd. To restore the keyring, run `hfs_config token` on a member and `hfs_config join TOKEN` here.',
		),
	};
	return [finding(keys.kind, keys.file, keys.problem, remedies[keys.kind])];
};

/** Checks the key, the keyring, and the program that creates certificates. */
export const examineKeys = (seen: Observations): Examined =>
	joined([
		judged('keys', seen.keys, keys => found(...keyFindings(keys, seen))),
		judged('keys', seen.hasOpenssl, isInstalled =>
			isInstalled
				? found()
				: found(
						finding(
							'openssl-missing',
							'openssl',
							'the program openssl is not installed',
							here('apt-get install -y openssl', 'Install openssl.'),
						),
					),
		),
	]);

/** Chooses the peer on which to issue a token, preferring a config server that has a keyring. */
export const chooseIssuer = (peers: readonly MemberSeen[]): MemberSeen | undefined => {
	const rank = ({has, brick}: MemberSeen): number => (has === 'keyring' ? 0 : 2) + (brick === null ? 1 : 0);
	return peers.toSorted((a, b) => rank(a) - rank(b))[0];
};

const claimsCluster = ({has}: MemberSeen): boolean => has === 'filesystem' || has === 'keyring';

/**
 * Returns the reason why this node has to join. Falls back on its files if hekafsd reports none, for example because
 * it is down.
 */
const notJoinedReason = (seen: Observations, members: readonly MemberSeen[]): Reason | undefined => {
	const {keys, report, self} = seen;
	const reported = report.kind === 'seen' && report.value.reasons.find(({code}) => code === 'not-joined');
	if (reported) return reported;
	if (keys.kind === 'unseen') return undefined;
	if (keys.value.kind === 'not-listed') return reasonFor.keyRevoked(keys.value.revocation);
	const set = ownSet(seen);
	if (set !== null)
		return keys.value.kind === 'no-keyring' && set.servers.some(({uuid}) => uuid !== self.uuid)
			? reasonFor.noKeyring(set)
			: undefined;
	const issuer = chooseIssuer(members.filter(claimsCluster));
	return issuer && members.every(member => member.report.kind === 'unseen')
		? reasonFor.notJoined(issuer.name)
		: undefined;
};

const joinRemedy = (seen: Observations, members: readonly MemberSeen[], reason: Reason): Remedy => {
	const issuer = chooseIssuer(members.filter(claimsCluster));
	const text = 'Issue a token, then run the printed join command on this node.';
	const first = ownSet(seen)?.servers[0];
	const hasNoKeyring = seen.keys.kind === 'seen' && seen.keys.value.kind === 'no-keyring';
	// After an upgrade from 0.2 no node has a keyring. All nodes must name the same server, so that only one keyring is
	// created.
	if (hasNoKeyring && first !== undefined && issuer?.has !== 'keyring')
		return first.uuid === seen.self.uuid
			? here(
					printJoin(seen.self),
					'Create the keyring, then run the printed join command on every other node.',
				)
			: there(first.address, printJoin(), text);
	return issuer === undefined ? here(null, reason.remedy) : there(issuer.name, printJoin(), text);
};

/** Builds the `not-joined` finding for this node, if it applies. */
export const ownJoinFinding = (seen: Observations, members: readonly MemberSeen[]): Finding | undefined => {
	const reason = notJoinedReason(seen, members);
	const {uuid, hostname} = seen.self;
	return reason && finding('not-joined', uuid ?? hostname, reason.text, joinRemedy(seen, members, reason));
};

/** Whether the peer's hekafsd predates mutual TLS. */
export const runsOldVersion = ({has, claim}: MemberSeen): boolean => has === 'no-tls' && claim !== null;

/**
 * Builds the finding for a peer whose key this node does not accept: a problem for a config server, otherwise a
 * warning.
 */
export const untrustedPeerFinding = (member: MemberSeen, seen: Observations): Finding => {
	const {name, uuid, claim, listed} = member;
	const set = ownSet(seen);
	const make = (text: string, remedy: Remedy): Finding => ({
		...finding('peer-untrusted', uuid, `${nodeName(member)} ${text}`, remedy),
		...(set !== null && hasServer(set, uuid) && {severity: 'problem'}),
	});
	const join = (text: string): Remedy => here(printJoin(seen.self), text);
	if (runsOldVersion(member))
		return make(
			`runs HekaFS ${claim!.version}, which does not use TLS`,
			there(
				name,
				null,
				'Install HekaFS 0.3 or later and restart hekafsd. Then run `hfs_config doctor` for instructions on joining.',
			),
		);
	if (set !== null && claim?.filesystemId != null && claim.filesystemId !== set.filesystemId)
		return make(
			`belongs to a separate cluster, with filesystem ${claim.filesystemId}`,
			here(
				null,
				'Both clusters keep working. To merge them, run `hfs_config token` in the one to keep and `hfs_config join TOKEN` on the nodes of the other; see OPERATING.md, "Two filesystems".',
			),
		);
	const runThere = `Issue a token, then run the printed join command on ${name}`;
	switch (listed) {
		case 'never':
			return make('has not joined this cluster', join(`${runThere}, where hekafsd has to be running.`));
		case 'revoked':
			return make(
				'was removed from this cluster, but is still a peer of glusterd',
				join(`${runThere} if it should rejoin. Otherwise run \`gluster peer detach ${name}\`.`),
			);
		case 'valid':
			return make(
				'is a member, but has lost its key or its keyring',
				join(`${runThere}. First make sure that ${name} resolves to the right machine.`),
			);
	}
};
