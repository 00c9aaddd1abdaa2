/** Warns before the quota is full, and finds the directory and the writer that fill the quota or the disks. */
import {lstat, readdir} from 'node:fs/promises';
import * as z from 'zod';
import {runControl} from '../../cluster/api/control-client.ts';
import {type StatusReport} from '../../membership/report.ts';
import {describeQuota, isNearQuota, isShortOfInodes, QUOTA_WARNING_SHARE} from '../../membership/space.ts';
import {fullPath} from '../../store/tree/scan.ts';
import {getMirrorDirectory} from '../../store/directories.ts';
import {displayPath} from '../../system/util/display-path.ts';
import {MIRROR_TREE_NAME} from '../../store/mirror/record.ts';
import {orNull} from '../../system/backing/files.ts';
import {assumeBytePath, type BytePath, joinPath, pathToBytes} from '../../system/util/byte-path.ts';
import {formatCount, formatSize} from '../../system/util/format.ts';
import {runProbe} from './attempt.ts';
import {createFinding, type Finding} from './finding.ts';

/** The number of a directory's last changes that decide who its writer is. */
const CHANGES_READ = 200;

const changeSchema = z.object({
	result: z.literal('ok'),
	operation: z.string(),
	command: z.string(),
	uid: z.number(),
	node: z.string(),
});

type UsageUnit = 'bytes' | 'entries';

/** A directory, and the bytes or entries below it. */
interface DirectoryUsage {
	readonly path: BytePath;
	readonly amount: number;
}

/**
 * Finds the deepest directory that has most of the largest top-level directory's usage; the root if its own files have more.
 * @param root A local directory, which may change meanwhile.
 */
const findLargestDirectory = async (root: string, resource: UsageUnit): Promise<DirectoryUsage> => {
	const visit = async (
		path: BytePath,
	): Promise<{readonly total: number; readonly largest: DirectoryUsage}> => {
		const options = {encoding: 'latin1', withFileTypes: true} as const;
		let own = 0;
		const below = [];
		for (const entry of (await orNull(readdir(fullPath(root, path), options))) ?? []) {
			const child = joinPath(path, assumeBytePath(entry.name));
			if (entry.isDirectory()) below.push(await visit(child));
			if (resource === 'entries') own++;
			else if (entry.isFile()) own += (await orNull(lstat(fullPath(root, child))))?.size ?? 0;
		}
		const total = below.reduce((sum, each) => sum + each.total, own);
		const [first] = below.sort((a, b) => b.total - a.total);
		const descends = first !== undefined && first.total > (path === '' ? own : total / 2);
		return {total, largest: descends ? first.largest : {path, amount: total}};
	};
	return (await visit('')).largest;
};

/** Where the doctor finds this node's mirror and hekafsd. */
interface UsageSources {
	readonly state: string;
	readonly socketPath: string;
	readonly signal: AbortSignal;
}

/** Describes the largest directory, and the program that has made most of its last changes. */
const describeLargest = async (
	report: StatusReport,
	resource: UsageUnit,
	{state, socketPath, signal}: UsageSources,
): Promise<string> => {
	const {path, amount} = await findLargestDirectory(
		`${getMirrorDirectory(state)}/${MIRROR_TREE_NAME}`,
		resource,
	);
	const size = resource === 'bytes' ? formatSize(amount) : formatCount(amount, 'entry', 'entries');
	const writers: string[] = [];
	const onLine = (line: string): void => {
		const {data: change} = changeSchema.safeParse(JSON.parse(line));
		if (change === undefined || change.operation === 'unlink' || change.operation === 'rmdir') return;
		const peer = report.members.find(({uuid}) => uuid === change.node)?.addresses[0] ?? change.node;
		const host = change.node === report.node.uuid ? report.node.hostname : peer;
		writers.push(`${change.command || 'a program'} (UID ${change.uid}) on ${host}`);
	};
	const request = {path: pathToBytes(path).toString() || '.', lines: CHANGES_READ};
	// The log needs quorum, but the directory is worth naming without it.
	await runProbe(
		'log',
		async () => runControl('/v1/log', request, () => undefined, {socketPath, signal, onLine}),
		5000,
	);
	const [most] = [...Map.groupBy(writers, writer => writer).values()].sort((a, b) => b.length - a.length);
	const directory = path === '' ? report.mountpoint : `${report.mountpoint}/${displayPath(path)}`;
	return `${directory} has ${size}${most === undefined ? '' : `, last written mostly by ${most[0]!}`}`;
};

/**
 * Checks the usage of the quota, and whether the tree takes much of a disk that is nearly full.
 * @param reports Of this node, and then of the others.
 */
export const checkUsage = async (
	reports: readonly StatusReport[],
	sources: UsageSources,
): Promise<Finding[]> => {
	const [report] = reports;
	if (report?.quota === undefined) return [];
	const {quota, node} = report;
	const describe = async (resource: UsageUnit): Promise<string> => {
		const {value, problem} = await runProbe('largest directory', async () =>
			describeLargest(report, resource, sources),
		);
		return value ?? problem;
	};
	if (isNearQuota(quota)) {
		const resource = quota.usedBytes! >= quota.limitBytes * QUOTA_WARNING_SHARE ? 'bytes' : 'entries';
		const text = `the tree is near its quota (${describeQuota(quota)}); ${await describe(resource)}`;
		return [createFinding('quota-low', node.uuid, text)];
	}
	const scarce = reports.flatMap(({space}) => (space?.reservedForRoot === true ? [space] : []));
	if (scarce.length === 0) return [];
	const resource = scarce.some(isShortOfInodes) ? 'entries' : 'bytes';
	const what = resource === 'bytes' ? 'space' : 'inodes';
	const text = `the ${what} of ${formatCount(scarce.length, 'config server')} ${resource === 'bytes' ? 'is' : 'are'} nearly used up; ${await describe(resource)}`;
	return [createFinding('disk-reserved', node.uuid, text)];
};
