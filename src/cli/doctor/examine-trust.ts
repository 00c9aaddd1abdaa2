/** Checks this node's key and keyring, and finds the nodes that have to join the cluster. Pure. */
import {type Reason} from '../../membership/reason.ts';
import {reasonFor} from '../../membership/reasons.ts';
import {hasServer, type ServerSet} from '../../membership/server-set.ts';
import {hfsConfigCommand, printJoinCommand} from './commands.ts';
import {withFindings, combineResults, checkObserved} from './examine-machine.ts';
import {
	type DoctorCheckResult,
	createFinding,
	type Finding,
	localRemedy,
	shellQuote,
	type Remedy,
	remoteRemedy,
} from './finding.ts';
import {type KeysObservation, type MemberObservation, type Observations} from './observations.ts';
import {installProgramCommand} from '../../system/packages.ts';

/** Formats a node as `name (UUID)`. */
export const formatMemberName = ({name, uuid}: Pick<MemberObservation, 'name' | 'uuid'>): string =>
	`${name} (${uuid})`;

/** Returns the server set from hekafsd's report, or from the state file if there is no report. */
export const getLocalServerSet = ({
	report,
	state,
}: Pick<Observations, 'report' | 'state'>): ServerSet | null =>
	report.kind === 'seen' ? report.value.set : state.kind === 'seen' ? (state.value?.set ?? null) : null;

const keyFindings = (keys: KeysObservation, observed: Observations): readonly Finding[] => {
	if (!('file' in keys)) return [];
	const file = shellQuote(keys.file);
	const rotate = hfsConfigCommand(observed.self, 'rotate-key');
	const restrict = `chown root ${file} && chmod 600 ${file}`;
	const remedies = {
		'key-exposed':
			observed.report.kind === 'seen' && observed.report.value.set !== null
				? localRemedy(
						`${restrict} && ${rotate}`,
						'Restrict access to the file, and rotate the key, which may have been copied.',
					)
				: localRemedy(
						restrict,
						`Restrict access to the file. The key may have been copied, so run \`${rotate}\` once the filesystem is mounted.`,
					),
		'key-invalid': localRemedy(
			`mv ${file} ${file}.damaged`,
			'Move the file away and restart hekafsd, which generates a new key. Then run `hfs_config token` on a member and `hfs_config join TOKEN` here.',
		),
		'keyring-invalid': localRemedy(
			`mv ${file} ${file}.damaged`,
			'Move the file away and restart hekafsd. To restore the keyring, run `hfs_config token` on a member and `hfs_config join TOKEN` here.',
		),
	};
	return [createFinding(keys.kind, keys.file, keys.problem, remedies[keys.kind])];
};

/** Checks the key, the keyring, and the program that creates certificates. */
export const checkKeys = (observed: Observations): DoctorCheckResult =>
	combineResults([
		checkObserved('keys', observed.keys, keys => withFindings(...keyFindings(keys, observed))),
		checkObserved('keys', observed.hasOpenssl, isInstalled =>
			isInstalled
				? withFindings()
				: withFindings(
						createFinding(
							'openssl-missing',
							'openssl',
							'the program openssl is not installed',
							localRemedy(installProgramCommand('openssl', observed.self.hasApt), 'Install openssl.'),
						),
					),
		),
	]);

/** Chooses the peer on which to issue a token, preferring a config server that has a keyring. */
export const chooseIssuer = (peers: readonly MemberObservation[]): MemberObservation | undefined => {
	const rank = ({has, brick}: MemberObservation): number =>
		(has === 'keyring' ? 0 : 2) + (brick === null ? 1 : 0);
	return peers.toSorted((a, b) => rank(a) - rank(b))[0];
};

const claimsCluster = ({has}: MemberObservation): boolean => has === 'filesystem' || has === 'keyring';

/**
 * Returns the reason why this node has to join. Falls back on its files if hekafsd reports none, for example because
 * it is down.
 */
const notJoinedReason = (
	observed: Observations,
	members: readonly MemberObservation[],
): Reason | undefined => {
	const {keys, report, self} = observed;
	const reported = report.kind === 'seen' && report.value.reasons.find(({code}) => code === 'not-joined');
	if (reported) return reported;
	if (keys.kind === 'unseen') return undefined;
	if (keys.value.kind === 'not-listed') return reasonFor.keyRevoked(keys.value.revocation);
	const set = getLocalServerSet(observed);
	if (set !== null)
		return keys.value.kind === 'no-keyring' && set.servers.some(({uuid}) => uuid !== self.uuid)
			? reasonFor.noKeyring(set)
			: undefined;
	const issuer = chooseIssuer(members.filter(claimsCluster));
	return issuer && members.every(member => member.report.kind === 'unseen')
		? reasonFor.notJoined(issuer.name)
		: undefined;
};

const joinRemedy = (
	observed: Observations,
	members: readonly MemberObservation[],
	reason: Reason,
): Remedy => {
	const issuer = chooseIssuer(members.filter(claimsCluster));
	const text = 'Issue a token, then run the printed join command on this node.';
	const first = getLocalServerSet(observed)?.servers[0];
	const hasNoKeyring = observed.keys.kind === 'seen' && observed.keys.value.kind === 'no-keyring';
	// If no node has a keyring, all nodes must name the same server, so that only one keyring is created.
	if (hasNoKeyring && first !== undefined && issuer?.has !== 'keyring')
		return first.uuid === observed.self.uuid
			? localRemedy(
					printJoinCommand(observed.self),
					'Create the keyring, then run the printed join command on every other node.',
				)
			: remoteRemedy(first.address, printJoinCommand(), text);
	return issuer === undefined
		? localRemedy(null, reason.remedy)
		: remoteRemedy(issuer.name, printJoinCommand(), text);
};

/** Builds the `not-joined` finding for this node, if it applies. */
export const notJoinedFinding = (
	observed: Observations,
	members: readonly MemberObservation[],
): Finding | undefined => {
	const reason = notJoinedReason(observed, members);
	const {uuid, hostname} = observed.self;
	return (
		reason &&
		createFinding('not-joined', uuid ?? hostname, reason.text, joinRemedy(observed, members, reason))
	);
};

/**
 * Builds the finding for a peer whose key this node does not accept: a problem for a config server, otherwise a
 * warning.
 */
export const untrustedPeerFinding = (member: MemberObservation, observed: Observations): Finding => {
	const {name, uuid, claim, listed} = member;
	const set = getLocalServerSet(observed);
	const make = (text: string, remedy: Remedy): Finding => ({
		...createFinding('peer-untrusted', uuid, `${formatMemberName(member)} ${text}`, remedy),
		...(set !== null && hasServer(set, uuid) && {severity: 'problem'}),
	});
	const join = (text: string): Remedy => localRemedy(printJoinCommand(observed.self), text);
	if (set !== null && claim?.filesystemId != null && claim.filesystemId !== set.filesystemId)
		return make(
			`belongs to a separate cluster, with filesystem ${claim.filesystemId}`,
			localRemedy(
				null,
				'Both clusters keep working. To merge them, run `hfs_config token` in the one to keep and `hfs_config join --abandon TOKEN` on the nodes of the other; see docs/guides/TROUBLESHOOTING.md, "Two filesystems".',
			),
		);
	const joinAdvice = `Issue a token, then run the printed join command on ${name}`;
	switch (listed) {
		case 'never':
			return make('has not joined this cluster', join(`${joinAdvice}, where hekafsd has to be running.`));
		case 'revoked':
			return make(
				'was removed from this cluster, but is still a peer of glusterd',
				join(`${joinAdvice} if it should rejoin. Otherwise run \`gluster peer detach ${name}\`.`),
			);
		case 'valid':
			return make(
				'is a member, but has lost its key or its keyring',
				join(`${joinAdvice}. First make sure that ${name} resolves to the right machine.`),
			);
	}
};
