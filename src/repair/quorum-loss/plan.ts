/** Decides whether a recovery may run, and from which brick or mirror. Pure. */
import {HekafsError} from '../../system/errors.ts';
import {findNewestSet, collectReportedSets} from '../../heal/cluster-view.ts';
import {escapePath} from '../../system/util/display-path.ts';
import {type NodeUuid} from '../../membership/ids.ts';
import {TWO_FILESYSTEMS_REMEDY} from '../../membership/reasons.ts';
import {type StatusReport} from '../../membership/report.ts';
import {hasQuorum, type ServerSet} from '../../membership/server-set.ts';
import {pathToBytes} from '../../system/util/byte-path.ts';
import {countMissed, listAbsent, type Manifest} from './manifest.ts';
import {decodeManifest, type FilesystemUsage, type RecoverCommand, type SourceSummary} from './protocol.ts';

/** What a recovery needs to know of a reachable member, including this node. */
export type Survivor = Pick<StatusReport, 'set' | 'health' | 'verdict' | 'reasons' | 'acting' | 'node'>;

/** A brick or mirror of a survivor, as the survivor reports it. */
export interface SurveyedSource extends SourceSummary {
	readonly node: NodeUuid;
	readonly name: string;
}

/** A brick or mirror, compared with the others. */
export interface RecoverySource extends Omit<SurveyedSource, 'manifest'> {
	/** The number of names, including the root. */
	readonly entries: number;
	/** The latest ctime, in ms of Unix time. */
	readonly changedMs: number;
	/** The number of paths of which another source of the same lineage has a later version. */
	readonly missed: number;
	/** The paths that only other sources of the lineage have: their number, and the first few in printable form. */
	readonly absent: {readonly count: number; readonly examples: readonly string[]};
}

/** An archived brick or mirror that the operator has chosen. */
export type RetiredSource = Pick<
	RecoverySource,
	'kind' | 'entries' | 'bytes' | 'changedMs' | 'omitted' | 'defects'
>;

/** What `hfs_config recover` shows before it asks for confirmation. */
export interface RecoveryPlan {
	/** Best first. */
	readonly sources: readonly RecoverySource[];
	/** The source of the files; null for an archive. */
	readonly chosen: RecoverySource | null;
	/** The archive, if it is a brick or mirror. */
	readonly retired: RetiredSource | null;
	/** The brick that supplies the journal, history and quarantine; null if none has survived, or `retired` is a brick. */
	readonly history: RecoverySource | null;
	/** The names of the other members that respond, and of those that do not. */
	readonly survivors: readonly string[];
	readonly lost: readonly string[];
	/** Why some bricks or mirrors are not listed. */
	readonly problems: readonly string[];
	/** The survivors that failed to list their sources. */
	readonly unsurveyed: readonly string[];
}

/** What `hfs_config recover --keep` shows before it asks for confirmation. */
export interface KeepPlan {
	readonly own: FilesystemUsage;
	/** The nodes that give up their filesystem. */
	readonly others: ReadonlyArray<FilesystemUsage & {readonly name: string}>;
}

const ABSENT_EXAMPLES = 5;

const getSourceLineage = ({lineageId}: RecoverySource): number => Number(lineageId.split('.')[1] ?? 0);

const measure = (manifest: Manifest): Pick<RecoverySource, 'entries' | 'changedMs'> => ({
	entries: manifest.size,
	changedMs: [...manifest.values()].reduce((latest, {ctime}) => Math.max(latest, ctime), 0),
});

/** Describes an archived brick or mirror. It is compared with no other source, because its lineage may differ. */
export const toRetiredSource = ({manifest, ...rest}: Omit<SourceSummary, 'lineageId'>): RetiredSource => ({
	...rest,
	...measure(decodeManifest(manifest)),
});

/** Sorts sources, best first: the latest lineage, and in it the fewest missed changes. Of equal ones a brick wins. */
const rankSources = (found: readonly SurveyedSource[]): readonly RecoverySource[] => {
	// Most sources are identical, and are decoded and compared only once.
	const distinct = [...new Map(found.map(each => [each.manifest, each])).values()].map(each => ({
		...each,
		decoded: decodeManifest(each.manifest),
	}));
	const comparisons = new Map(
		distinct.map(({manifest, lineageId, decoded}) => {
			const others = distinct
				.filter(each => each.lineageId === lineageId && each.manifest !== manifest)
				.map(each => each.decoded);
			const paths = listAbsent(decoded, others);
			const examples = paths.slice(0, ABSENT_EXAMPLES).map(path => escapePath(pathToBytes(path)));
			const absent = {count: paths.length, examples};
			return [manifest, {...measure(decoded), missed: countMissed(decoded, others), absent}];
		}),
	);
	return found
		.map(({manifest, ...source}) => ({...source, ...comparisons.get(manifest)!}))
		.sort(
			(a, b) =>
				getSourceLineage(b) - getSourceLineage(a) ||
				a.missed - b.missed ||
				b.changedMs - a.changedMs ||
				Number(a.kind === 'mirror') - Number(b.kind === 'mirror'),
		);
};

/**
 * Chooses the sources of the files and of the history.
 * @param found The sources of all survivors, of one filesystem.
 * @param archives The survivors' archived bricks and mirrors, for the error message.
 * @throws HekafsError HEKAFS_REFUSED if the requested source does not exist, or none does.
 */
export const chooseSources = (
	found: readonly SurveyedSource[],
	{use, directory, retired}: Pick<RecoverCommand, 'use' | 'directory' | 'retired'>,
	archives: readonly string[] = [],
): Pick<RecoveryPlan, 'sources' | 'chosen' | 'history'> => {
	const sources = rankSources(found);
	const isWanted = ({node, kind}: RecoverySource): boolean =>
		use === undefined || (node === use.node && kind === use.kind);
	const chosen = (directory ?? retired) === undefined ? sources.find(isWanted) : null;
	if (chosen === undefined)
		throw new HekafsError(
			'HEKAFS_REFUSED',
			use === undefined
				? 'no reachable node has a brick or a mirror of the filesystem'
				: `the requested ${use.kind} is not available`,
			{
				remedy: `Start hekafsd on every surviving node, and list the sources with \`hfs_config recover --dry-run\`. To use a backup, run \`hfs_config recover --from ARCHIVE\`.${archives.length === 0 ? '' : ` To use an archived brick or mirror, run \`hfs_config recover --from DIRECTORY\` on its node: ${archives.join(', ')}.`}`,
			},
		);
	const history = [chosen, ...sources].find(
		each => each?.kind === 'brick' && each.lineageId === (chosen ?? each).lineageId,
	);
	return {sources, chosen, history: history ?? null};
};

/**
 * Checks that the source was either chosen by the operator or compared with those of all survivors.
 * @throws HekafsError HEKAFS_REFUSED.
 */
export const requireCompleteSurvey = (
	{chosen, unsurveyed}: Pick<RecoveryPlan, 'chosen' | 'unsurveyed'>,
	use: RecoverCommand['use'],
): void => {
	if (chosen === null || use !== undefined || unsurveyed.length === 0) return;
	throw new HekafsError(
		'HEKAFS_REFUSED',
		`cannot list the sources of ${unsurveyed.join(', ')}, which may have newer data`,
		{
			remedy: `Nothing was changed. Try again, or accept the risk with: hfs_config recover --use ${chosen.name}:${chosen.kind}`,
		},
	);
};

/**
 * Checks that a filesystem that was bootstrapped by accident does not replace one that is in use.
 * @throws HekafsError HEKAFS_REFUSED.
 */
export const requireWorthKeeping = ({own, others}: KeepPlan): void => {
	const used = others.find(({isInitial}) => !isInitial);
	if (!own.isInitial || used === undefined) return;
	throw new HekafsError(
		'HEKAFS_REFUSED',
		`the filesystem of this node holds at most the initial tree, and would replace that of ${used.name}`,
		{remedy: `Nothing was changed. Run \`hfs_config recover --keep\` on ${used.name}.`},
	);
};

/**
 * Returns the newest server set that a survivor knows; undefined if none knows one.
 * @throws HekafsError HEKAFS_REFUSED if the survivors use different filesystems.
 */
export const findLastSet = (survivors: readonly Survivor[]): ServerSet | undefined => {
	const sets = collectReportedSets(survivors);
	if (new Set(sets.map(({set}) => set.filesystemId)).size > 1)
		throw new HekafsError('HEKAFS_REFUSED', 'the members of this cluster use different filesystems', {
			remedy: `${TWO_FILESYSTEMS_REMEDY} If that filesystem has no quorum, stop hekafsd on the nodes of the other one and recover it first.`,
		});
	return findNewestSet(sets, undefined);
};

/**
 * Checks that the filesystem cannot continue without a recovery, which may discard acknowledged writes.
 * @param reachableBricks The servers of `set` whose bricks accept connections.
 * @throws HekafsError HEKAFS_REFUSED if a quorum is up or is starting; HEKAFS_BUSY if a peer is changing the set.
 */
export const requireLostQuorum = (
	survivors: readonly Survivor[],
	set: ServerSet | undefined,
	reachableBricks: ReadonlySet<NodeUuid>,
): void => {
	const acting = survivors.find(each => each.acting !== undefined);
	if (acting !== undefined)
		throw new HekafsError(
			'HEKAFS_BUSY',
			`${acting.node.hostname} is recovering the filesystem or changing its servers`,
			{
				remedy: 'Wait for it to finish, then check `hfs_config status`.',
			},
		);
	if (set === undefined) return;
	const starting = survivors
		.filter(each => each.set !== null && each.reasons.every(({code}) => code !== 'brick-down'))
		.map(({node}) => node.uuid);
	// Servers that were lost before an earlier recovery may have a quorum of their obsolete set.
	const witness = survivors.find(each => each.verdict === 'agreed' && each.set?.epoch === set.epoch);
	// A quorum that cannot do without a further server is as good as none.
	const isUnusable = survivors.some(({reasons}) => reasons.some(({code}) => code === 'server-needed'));
	if (witness === undefined && (isUnusable || !hasQuorum(set, new Set([...reachableBricks, ...starting]))))
		return;
	throw new HekafsError(
		'HEKAFS_REFUSED',
		`there is nothing to recover: ${witness?.node.hostname ?? 'this node'} reaches a quorum of the config servers`,
		{
			remedy:
				'Run `hfs_config status`. To remove a lost server, run `hfs_config retire NODE`; to return to a backup, `hfs_config restore ARCHIVE`.',
		},
	);
};
