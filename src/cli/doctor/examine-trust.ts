/** Checks this node's key and keyring, and finds the peers that have to join the cluster. Pure. */
import {type Reason} from '../../membership/reason.ts';
import {joinRemedy, reasonFor} from '../../membership/reasons.ts';
import {hasServer, type ServerSet} from '../../membership/server-set.ts';
import {hfsConfigCommand} from './commands.ts';
import {withFindings, combineResults, checkObserved} from './examine-machine.ts';
import {type DoctorCheckResult, createFinding, type Finding, localRemedy, shellQuote} from './finding.ts';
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

/** Explains why this node has to join, from its files, so that the result does not depend on hekafsd. */
export const explainNotJoined = (observed: Observations): Reason | undefined => {
	const {keys, self} = observed;
	if (keys.kind === 'unseen') return undefined;
	if (keys.value.kind === 'not-listed') return reasonFor.keyRevoked(keys.value.revocation);
	const set = getLocalServerSet(observed);
	const needsKeyring = set !== null && set.servers.some(({uuid}) => uuid !== self.uuid);
	return keys.value.kind === 'no-keyring' && needsKeyring ? reasonFor.noKeyring(set) : undefined;
};

/**
 * Builds the finding for a peer whose key this node does not accept: a problem for a config server, otherwise a
 * warning.
 */
export const untrustedPeerFinding = (member: MemberObservation, observed: Observations): Finding => {
	const {name, uuid, claim, listed} = member;
	const set = getLocalServerSet(observed);
	const make = (text: string, remedy: string): Finding => ({
		...createFinding(
			'peer-untrusted',
			uuid,
			`${formatMemberName(member)} ${text}`,
			localRemedy(null, remedy),
		),
		...(set !== null && hasServer(set, uuid) && {severity: 'problem'}),
	});
	if (set !== null && claim?.filesystemId != null && claim.filesystemId !== set.filesystemId)
		return make(
			`belongs to a separate cluster, with filesystem ${claim.filesystemId}`,
			'Both clusters keep working. To merge them, run `hfs_config token` in the one to keep and `hfs_config join --abandon TOKEN` on the nodes of the other; see docs/guides/TROUBLESHOOTING.md, "Two filesystems".',
		);
	const join = joinRemedy('this node', name);
	switch (listed) {
		case 'never':
			return make('has not joined this cluster', `${join} hekafsd has to be running there.`);
		case 'revoked':
			return make(
				'was removed from this cluster, but is still a peer of glusterd',
				`${join} If it should not rejoin, run \`gluster peer detach ${name}\` instead.`,
			);
		case 'valid':
			return make(
				'is a member, but has lost its key or its keyring',
				`Make sure that ${name} resolves to the right machine. ${join}`,
			);
	}
};
