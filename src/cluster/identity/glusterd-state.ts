/** Rewrites glusterd's identity and peer files. glusterd reads them only at its start, and has no command to change them. */
import {existsSync, mkdirSync, mkdtempSync, readdirSync, renameSync, rmSync} from 'node:fs';
import path from 'node:path';
import {HekafsError} from '../../system/errors.ts';
import {findByName} from '../../gluster/process.ts';
import {isAddress} from '../../membership/address.ts';
import {type NodeUuid, parseNodeUuid} from '../../membership/ids.ts';
import {hasExited, identifyProcess, readFileOrEmpty} from '../../system/posix/process-status.ts';
import {run} from '../../system/subprocess/command.ts';
import {replaceFile} from '../../system/util/replace-file.ts';
import {pollUntil} from '../../system/util/wait.ts';
import {type PoolDescription} from '../api/machine-protocol.ts';

const COMMAND_TIMEOUT_MS = 120_000;
const EXIT_SCHEDULE = {intervalMs: 50, timeoutMs: 30_000};
/** GD_FRIEND_STATE_BEFRIENDED in glusterd-sm.h, which `gluster peer status` shows as "Peer in Cluster". */
const BEFRIENDED = 3;

/** Reads the pool's operating version from glusterd.info; null if the file or the line is missing. */
export const readOperatingVersion = (glusterdDirectory: string): number | null => {
	const text = readFileOrEmpty(path.join(glusterdDirectory, 'glusterd.info'));
	const [, version] = /^operating-version=([1-9]\d{0,8})$/m.exec(text) ?? [];
	return version === undefined ? null : Number(version);
};

/**
 * Chooses the operating version for glusterd.info. With a UUID but no version, glusterd assumes an upgrade and uses the
 * minimum (`glusterd_restore_op_version`).
 * @param ofPool The version that a peer reports; null if none does.
 * @returns `ofPool`, else the version in the local file, else that of the installed major release, such as 100000 for 10.3.
 * @throws HekafsError HEKAFS_PROGRAM_FAILED, or as `run`.
 */
export const chooseOperatingVersion = async (
	directory: string,
	ofPool: number | null,
	runProgram: typeof run = run,
): Promise<number> => {
	const known = ofPool ?? readOperatingVersion(directory);
	if (known !== null) return known;
	const {stdout} = await runProgram('glusterd', ['--version'], {timeoutMs: COMMAND_TIMEOUT_MS});
	const [, major] = /^glusterfs (\d+)\./m.exec(stdout) ?? [];
	if (major !== undefined) return Number(major) * 10_000;
	throw new HekafsError('HEKAFS_PROGRAM_FAILED', "cannot determine glusterd's operating version", {
		remedy: 'Check that `glusterd --version` works, then run this command again. Nothing was changed.',
	});
};

/** Reads the peers from glusterd's files, which works while glusterd is down. Skips files without a UUID or an address. */
export const readPeerFiles = (glusterdDirectory: string): PoolDescription['peers'] => {
	const directory = path.join(glusterdDirectory, 'peers');
	return (existsSync(directory) ? readdirSync(directory) : []).flatMap(name => {
		const text = readFileOrEmpty(path.join(directory, name));
		const uuid = parseNodeUuid(/^uuid=(.*)$/m.exec(text)?.[1] ?? '');
		const addresses = [...text.matchAll(/^hostname\d*=(.*)$/gm)].map(match => match[1]!).filter(isAddress);
		// A probe that has not completed leaves a file with the nil UUID, which is named after the host.
		return uuid === name && addresses.length > 0 ? [{uuid, addresses}] : [];
	});
};

/** Renames the files in order. If one rename fails, reverts the earlier ones. */
const renameAll = (renames: ReadonlyArray<readonly [from: string, to: string]>): void => {
	for (const [i, [from, to]] of renames.entries())
		try {
			renameSync(from, to);
		} catch (error) {
			for (const [original, moved] of renames.slice(0, i).toReversed()) renameSync(moved, original);
			throw error;
		}
};

/**
 * Replaces glusterd's UUID and peers. glusterd must be stopped.
 * @param discard Further entries of the directory to move aside, such as `vols`.
 * @returns The new subdirectory that holds the previous files.
 * @throws HekafsError HEKAFS_NO_SPACE, or the system error. The previous files are then in place.
 */
export const writeGlusterdState = (
	directory: string,
	uuid: NodeUuid,
	{operatingVersion, peers}: PoolDescription & {readonly operatingVersion: number},
	discard: readonly string[] = [],
): string => {
	mkdirSync(directory, {recursive: true});
	// Inside the directory, which may be a mount point.
	const staged = mkdtempSync(path.join(directory, 'hekafs-new-'));
	try {
		mkdirSync(path.join(staged, 'peers'));
		for (const peer of peers) {
			const names = peer.addresses.map((address, i) => `hostname${i + 1}=${address}\n`).join('');
			replaceFile(path.join(staged, 'peers', peer.uuid), `uuid=${peer.uuid}\nstate=${BEFRIENDED}\n${names}`);
		}
		replaceFile(path.join(staged, 'glusterd.info'), `UUID=${uuid}\noperating-version=${operatingVersion}\n`);
		const saved = mkdtempSync(path.join(directory, 'hekafs-saved-'));
		// glusterd.info leaves first and arrives last, so that hekafsd reports `glusterd-reset` after an interruption.
		renameAll([
			...['glusterd.info', 'peers', ...discard]
				.filter(name => existsSync(path.join(directory, name)))
				.map(name => [path.join(directory, name), path.join(saved, name)] as const),
			...['peers', 'glusterd.info'].map(
				name => [path.join(staged, name), path.join(directory, name)] as const,
			),
		]);
		return saved;
	} finally {
		rmSync(staged, {recursive: true, force: true});
	}
};

const runOrThrow = async (program: string, ...args: readonly string[]): Promise<void> => {
	const {exitCode, stderr} = await run(program, args, {timeoutMs: COMMAND_TIMEOUT_MS});
	if (exitCode !== 0)
		throw new HekafsError(
			'HEKAFS_PROGRAM_FAILED',
			`${[program, ...args].join(' ')} failed: ${stderr.trim()}`,
			{
				remedy: 'See /var/log/glusterfs/glusterd.log, then run this command again.',
			},
		);
};

/** The directory exists only if systemd is running (sd_booted(3)). */
const hasSystemdUnit = async (): Promise<boolean> =>
	existsSync('/run/systemd/system') &&
	(await run('systemctl', ['cat', 'glusterd'], {timeoutMs: COMMAND_TIMEOUT_MS})).exitCode === 0;

/**
 * Stops glusterd if it is running, calls `change`, and starts glusterd even if `change` throws.
 * @throws HekafsError HEKAFS_PROGRAM_FAILED or HEKAFS_TIMEOUT; the error of `change`.
 */
export const withGlusterdStopped = async <T>(change: () => T): Promise<T> => {
	const isUnit = await hasSystemdUnit();
	if (isUnit) await runOrThrow('systemctl', 'stop', 'glusterd');
	for (const glusterd of (await findByName('glusterd')).map(identifyProcess)) {
		process.kill(glusterd.pid, 'SIGTERM');
		if (!(await pollUntil(() => hasExited(glusterd), EXIT_SCHEDULE)))
			throw new HekafsError('HEKAFS_TIMEOUT', `glusterd (process ${glusterd.pid}) does not exit`, {
				remedy: 'Kill it, then run this command again. Nothing was changed.',
			});
	}
	try {
		return change();
	} finally {
		await (isUnit
			? runOrThrow('systemctl', 'start', 'glusterd')
			: runOrThrow('glusterd', '-p', '/run/glusterd.pid'));
	}
};
