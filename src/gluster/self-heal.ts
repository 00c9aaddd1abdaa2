/** GlusterFS' self-heal: the daemon that heals on each config server, and the program that counts and lists pending heals. */
import {access, rm} from 'node:fs/promises';
import {join} from 'node:path';
import {HekafsError} from '../errors.ts';
import {programMissing, run} from '../subprocess/command.ts';
import {pidFileOf, runningWith, startDaemon, stopDaemon, writePrivateFile} from './daemon.ts';
import {findProcess, type StopOptions, type VerifiedProcess} from './process.ts';

interface ShdOptions {
	/** Text of the volfile with `iam-self-heal-daemon yes`. */
	readonly volfile: string;
	readonly runDirectory: string;
	readonly logFile: string;
	readonly timeoutMs?: number;
}

const SHD_NAME = 'shd';
/** The translators recognise a self-heal daemon by this client pid (GF_CLIENT_PID_SELF_HEALD). */
const SHD_CLIENT_PID = -6;

/**
 * Makes sure that the self-heal daemon runs with exactly this volfile.
 * @throws HEKAFS_PROGRAM_FAILED · HEKAFS_PROGRAM_MISSING · HEKAFS_NO_SPACE · HEKAFS_TIMEOUT
 */
export const startShd = async (o: ShdOptions): Promise<VerifiedProcess> => {
	const files = {runDirectory: o.runDirectory, name: SHD_NAME};
	const running = await runningWith(files, o.volfile);
	if (running !== undefined) return running;
	await stopDaemon(files);
	const start = await startDaemon({
		...files,
		program: 'glusterfs',
		volfile: o.volfile,
		logFile: o.logFile,
		args: ['--process-name', 'glustershd', `--client-pid=${SHD_CLIENT_PID}`],
		timeoutMs: o.timeoutMs,
	});
	if (start.kind === 'started') return start.process;
	throw new HekafsError('HEKAFS_PROGRAM_FAILED', 'The self-heal daemon did not start', {
		cause: new Error(start.messages.slice(0, 3).join('; ') || `exit code ${start.exitCode}`),
		remedy: `Read the lines with " E " at the end of ${o.logFile}.`,
	});
};

export const isShdRunning = async (runDirectory: string): Promise<boolean> =>
	(await findProcess(pidFileOf({runDirectory, name: SHD_NAME}))) !== undefined;

/** @returns whether one ran. @throws HEKAFS_TIMEOUT when it does not end */
export const stopShd = async (runDirectory: string, options?: StopOptions): Promise<boolean> =>
	stopDaemon({runDirectory, name: SHD_NAME}, options);

interface BrickHeals {
	/** `<remote-host>:<remote-subvolume>`; the bricks are in the volfile's order. */
	readonly name: string;
	readonly connected: boolean;
	/** Entries for which this brick blames others, without those in split brain; null when it is not connected. */
	readonly pending: number | null;
	readonly splitBrain: number | null;
}

interface HealCounts {
	readonly bricks: readonly BrickHeals[];
	/** The largest count of a brick, since each good brick lists the same entry. Null when no brick is connected. */
	readonly pending: number | null;
	readonly splitBrain: number | null;
}

interface HealCountOptions {
	/** Text of the client volfile. */
	readonly volfile: string;
	/** For a copy of the volfile while the program runs. */
	readonly tmpDirectory: string;
	readonly timeoutMs?: number;
	readonly signal?: AbortSignal;
}

const DEFAULT_TIMEOUT_MS = 10_000;
/** Only names its log file, /var/log/glusterfs/glfsheal-hekafs.log. */
const LOG_NAME = 'hekafs';
/** Directories in which distributions install it, besides the one that `glusterfs --print-libexecdir` prints. */
const DIRECTORIES = ['/usr/libexec/glusterfs', '/usr/lib/glusterfs', '/usr/local/libexec/glusterfs'];

const countIn = (section: string, label: string): number | null => {
	const match = new RegExp(`^${label}: (\\d+)$`, 'm').exec(section);
	return match === null ? null : Number(match[1]);
};

const parseBrick = (section: string): BrickHeals => {
	const total = countIn(section, 'Total Number of entries');
	const splitBrain = countIn(section, 'Number of entries in split-brain');
	return {
		name: /^Brick (.*)$/m.exec(section)?.[1] ?? '',
		connected: /^Status: Connected$/m.test(section),
		pending: total === null || splitBrain === null ? null : Math.max(0, total - splitBrain),
		splitBrain,
	};
};

const largest = (counts: ReadonlyArray<number | null>): number | null =>
	counts.reduce((a, b) => (a === null ? b : b === null ? a : Math.max(a, b)), null);

/** @param text output of `glfsheal … info-summary`. @returns undefined when it names no brick */
export const parseHealSummary = (text: string): HealCounts | undefined => {
	const bricks = text
		.split(/^(?=Brick )/m)
		.filter(section => section.startsWith('Brick '))
		.map(parseBrick);
	if (bricks.length === 0) return undefined;
	return {
		bricks,
		pending: largest(bricks.map(brick => brick.pending)),
		splitBrain: largest(bricks.map(brick => brick.splitBrain)),
	};
};

const findGlfsheal = async (): Promise<string> => {
	// Why nohup: see daemon.ts.
	const said = await run('nohup', ['glusterfs', '--print-libexecdir'], {timeoutMs: DEFAULT_TIMEOUT_MS});
	for (const directory of [said.stdout.trim(), ...DIRECTORIES]) {
		const path = join(directory, 'glfsheal');
		if (
			directory !== '' &&
			(await access(path).then(
				() => true,
				() => false,
			))
		)
			return path;
	}
	throw programMissing('glfsheal');
};

let glfsheal: string | undefined;
let runs = 0;

/**
 * Runs glfsheal on all bricks of a set.
 * @param what undefined: the list of entries
 * @returns its output
 */
const runGlfsheal = async (
	o: HealCountOptions,
	what: 'info-summary' | undefined,
	isAnswer: (stdout: string) => boolean,
): Promise<string> => {
	glfsheal ??= await findGlfsheal();
	const volfilePath = join(o.tmpDirectory, `glfsheal-${process.pid}-${++runs}.vol`);
	await writePrivateFile(volfilePath, o.volfile);
	try {
		const words = what === undefined ? [] : [what];
		const result = await run(glfsheal, [LOG_NAME, ...words, 'volfile-path', volfilePath], {
			timeoutMs: o.timeoutMs ?? DEFAULT_TIMEOUT_MS,
			signal: o.signal,
			encoding: 'latin1',
		});
		if (result.exitCode === 0 && isAnswer(result.stdout)) return result.stdout;
		const said = `${result.stdout}${result.stderr}`.trim().slice(0, 300);
		const cause = new Error(said || `exit code ${result.exitCode}`);
		// When no brick can be reached, or too few for a quorum, it blames the volfile.
		if (/Not able to fetch volfile|Not able to initialize volume|not connected/i.test(said))
			throw new HekafsError('HEKAFS_PEER_UNREACHABLE', 'Heals can not be counted: no quorum of bricks', {
				cause,
				remedy: 'Bring the config servers back that are down.',
			});
		throw new HekafsError('HEKAFS_PROGRAM_FAILED', 'glfsheal failed', {cause});
	} finally {
		await rm(volfilePath, {force: true});
	}
};

/**
 * Asks all bricks of a set how many entries wait for a heal or are in split brain. Uses glfsheal, which needs no glusterd and takes some
 * 0.1 s.
 * @throws HEKAFS_PROGRAM_MISSING · HEKAFS_TIMEOUT · HEKAFS_PEER_UNREACHABLE when no brick answers · HEKAFS_PROGRAM_FAILED
 */
export const countHeals = async (o: HealCountOptions): Promise<HealCounts> => {
	const text = await runGlfsheal(o, 'info-summary', stdout => parseHealSummary(stdout) !== undefined);
	return parseHealSummary(text)!;
};

/**
 * The paths that `glfsheal` lists, from the root, without a leading slash, each once. Files that no longer have a name (`<gfid:…>`) are
 * left out. A name with a line feed looks like two lines, so it is not found.
 * @param text its output, bytes in latin1
 */
export const parseHealList = (text: string): readonly string[] => {
	const paths = text
		.split('\n')
		.flatMap(
			line => /^\/(.*?) ?(?:- (?:Is in split-brain|Possibly undergoing heal))?$/.exec(line)?.[1] ?? [],
		);
	return [...new Set(paths)];
};

/** Lists the entries that wait for a heal on any brick of a set, as `parseHealList` does. Throws as `countHeals` does. */
export const listHeals = async (o: HealCountOptions): Promise<readonly string[]> =>
	parseHealList(await runGlfsheal(o, undefined, stdout => /^Brick /m.test(stdout)));
