/**
 * Collects the contents of a support bundle. Each entry is redacted and limited in size and time. Users' files are
 * never opened.
 */
import {join} from 'node:path';
import {maskJson, maskLine, maskLog, maskPlugins, maskSecrets, type MaskOptions} from './mask.ts';
import {queryControl} from '../../cluster/api/control-client.ts';
import {toJsonText} from '../../cluster/api/responses.ts';
import {type StatusReport, withoutFileNames} from '../../membership/report.ts';
import {readSettings, formatSettings} from '../../daemon/settings/config.ts';
import {VERSION} from '../../system/version.ts';
import {readFileHead} from './attempt.ts';
import {type DoctorResult} from './observe.ts';
import {summarizeError} from '../../system/errors.ts';
import {runDiagnosticCommand} from '../../system/subprocess/command.ts';
import {type TaskReport} from '../../system/util/tasks.ts';

/** Only this much of the end of each log is included. */
const LOG_BYTES = 256 * 1024;
const FILE_BYTES = 64 * 1024;
const COMMAND_TIMEOUT_MS = 15_000;
const DMESG_LINES = 300;

interface BundleEntry {
	/** The path in the archive, relative to its top-level directory. */
	readonly name: string;
	readonly text: string;
}

/** An item that is not in the bundle, and the reason. */
interface ExcludedItem {
	readonly what: string;
	readonly why: string;
}

export interface SupportBundle {
	readonly entries: readonly BundleEntry[];
	readonly leftOut: readonly ExcludedItem[];
}

/** Data that is never included. */
const ALWAYS_EXCLUDED: readonly ExcludedItem[] = [
	{
		what: 'stored files, including the mirror, history and retired bricks',
		why: 'they contain the configuration data',
	},
	{what: 'the journal', why: 'it contains user names and paths'},
	{what: 'the private key of this node', why: 'it gives access to all files of the cluster'},
	{what: 'the environment and command lines of processes', why: 'they may contain passwords'},
	{what: 'comments and unknown lines of the configuration file', why: 'they may contain secrets'},
	{
		what: 'file names in logs, and the text after a file name on the same line',
		why: 'they may identify tenants',
	},
	{what: 'patterns and output of validators and hooks', why: 'they may contain file names and contents'},
];

/** Maps the name of an entry to a function that produces its text. That may fail, or return undefined if there is no data. */
type Collectors = Record<string, () => Promise<string | undefined> | string | undefined>;

/** Determines which paths are safe to show for this node's directories. */
const buildMaskOptions = ({config, state: {value: state}}: DoctorResult): MaskOptions => {
	const {mountpoint, run, log, brickDir, glusterdDir, state: stateDir, backend} = config;
	return {
		safeDirectories: [
			run,
			log,
			stateDir,
			glusterdDir,
			brickDir,
			'/var/log/glusterfs',
			'/run/gluster',
			'/var/run/gluster',
		],
		dataDirectories: [
			mountpoint,
			...(state?.brick == null ? [] : [state.brick.directory]),
			...(backend.kind === 'local' ? [backend.directory] : []),
			...['copy', 'recovery', 'retired'].map(name => join(stateDir, name)),
			brickDir,
			join(run, 'gen'),
			join(run, 'mark'),
		],
	};
};

const captureOutput = async (program: string, ...args: readonly string[]): Promise<string> => {
	const {stdout, stderr} = await runDiagnosticCommand(program, args, COMMAND_TIMEOUT_MS);
	return stdout === '' ? stderr : stdout;
};

const readText = async (file: string, maxBytes = FILE_BYTES): Promise<string | undefined> =>
	(await readFileHead(file, maxBytes))?.toString();

const describeSettings = (): string => {
	try {
		return formatSettings(readSettings([], process.env).settings);
	} catch (error) {
		// The error may quote a misplaced password.
		return summarizeError(error).replaceAll(/'[^']*'/g, '\u2039value\u203A');
	}
};

const describeVersions = async (path: string): Promise<string> => {
	const programs = await Promise.all(
		[
			captureOutput('uname', '-srvm'),
			captureOutput('glusterfs', '--version').then(text => text.split('\n', 1)[0]!),
			captureOutput('grep', '-E', '^(PRETTY_NAME|VERSION_ID)=', '/etc/os-release'),
			captureOutput('dpkg-query', '-W', 'glusterfs-*', 'hekafs', 'fuse3', 'libfuse*').catch(() => ''),
		].map(async text => text.catch((error: unknown) => summarizeError(error))),
	);
	return [`hekafs ${VERSION}`, `node ${process.version}`, ...programs, `state directory ${path}`, ''].join(
		'\n',
	);
};

/**
 * Lists mount points and types. Options and sources of foreign filesystems are omitted, because they may contain user
 * names.
 */
const describeMounts = async (): Promise<string> => {
	const table = (await readText('/proc/self/mountinfo', 4 * LOG_BYTES)) ?? '';
	return table
		.split('\n')
		.map(line => {
			const [before = '', after = ''] = line.split(' - ');
			const type = after.split(' ')[0] ?? '';
			const isKnownType = /^(fuse(\..*)?|ext4|xfs|btrfs|tmpfs|overlay)$/.test(type);
			return `${before.split(' ').slice(2, 6).join(' ')} ${type} ${isKnownType ? (after.split(' ')[1] ?? '') : ''}`.trim();
		})
		.join('\n');
};

/** Lists the background jobs of hekafsd. The text of an error is omitted, because it may name files. */
const describeTasks = async (socketPath: string): Promise<string> => {
	// The cast is safe: only root can serve the control socket.
	const tasks = JSON.parse(await queryControl('/v1/tasks', {socketPath})) as readonly TaskReport[];
	return toJsonText(tasks.map(({error, ...task}) => ({...task, isFailing: error !== null})));
};

/** Concatenates the volfiles in the run directory. */
const describeVolfiles = async (run: string): Promise<string> => {
	const names = (await captureOutput('ls', '--', run)).split('\n').filter(name => name.endsWith('.vol'));
	const texts = names.map(async name => `# ${name}\n${(await readText(join(run, name))) ?? ''}`);
	return (await Promise.all(texts)).join('\n');
};

/** Reads the state files, and the set record and the markers from the local brick or, without one, through the private mount. */
const listStateCollectors = ({config, state: {value: state}, report}: DoctorResult): Collectors => {
	const collectors: Collectors = {};
	for (const name of ['state.json', 'journal.json'])
		collectors[`state/${name}`] = async () => readText(join(config.state, name));
	const generation = report.value?.gate.generation ?? 0;
	if (state?.brick == null && generation === 0) return collectors;
	const metadata = join(state?.brick?.directory ?? join(config.run, 'gen', String(generation)), '.hekafs');
	for (const name of ['set', 'change', ...(state?.set.servers ?? []).map(({uuid}) => `markers/${uuid}`)])
		collectors[`filesystem/${name}`] = async () => readText(join(metadata, name));
	collectors['filesystem/markers.txt'] = async () =>
		captureOutput('ls', '-la', '--', join(metadata, 'markers'));
	return collectors;
};

/** Reads the end of each log, and redacts it by the rules for its writer. */
const listLogCollectors = (log: string, options: MaskOptions): Collectors => {
	const readLog = async (directory: string, name: string): Promise<string | undefined> => {
		const args = ['-c', String(LOG_BYTES), '--', join(directory, `${name}.log`)];
		const {exitCode, stdout, stderr} = await runDiagnosticCommand('tail', args, COMMAND_TIMEOUT_MS);
		if (exitCode !== 0 && /No such file/.test(stderr)) return undefined;
		if (exitCode !== 0) throw new Error(stderr.trim());
		const lines = stdout.length < LOG_BYTES ? stdout : stdout.slice(stdout.indexOf('\n') + 1);
		return maskLog(lines, options, name === 'hekafsd' ? 'hekafsd' : 'glusterfs');
	};
	const collectors: Collectors = {
		async 'dmesg.txt'() {
			const {exitCode, stdout, stderr} = await runDiagnosticCommand('dmesg', [], COMMAND_TIMEOUT_MS);
			if (exitCode !== 0) throw new Error(stderr.trim());
			return maskLog(stdout.split('\n').slice(-DMESG_LINES).join('\n'), options, 'kernel');
		},
		async 'logs/journal.log'() {
			const args = ['-u', 'hekafsd', '-n', '2000', '-o', 'short-iso', '--no-pager', '-q'];
			return maskLog(await captureOutput('journalctl', ...args), options, 'hekafsd');
		},
	};
	for (const name of ['hekafsd', 'client', 'brick', 'self-heal', 'mark', 'repair'])
		collectors[`logs/${name}.log`] = async () => readLog(log, name);
	for (const name of ['glusterd', 'glfsheal-hekafs'])
		collectors[`logs/${name}.log`] = async () => readLog('/var/log/glusterfs', name);
	return collectors;
};

const maskReport = (report: StatusReport): unknown => ({
	...withoutFileNames(report),
	plugins: report.plugins && maskPlugins(report.plugins),
});

/**
 * Collects and redacts all entries. An entry that cannot be read is listed in `leftOut`.
 * @param socketPath The control socket of hekafsd.
 */
export const collectBundle = async (result: DoctorResult, socketPath: string): Promise<SupportBundle> => {
	const {config, diagnosis, report} = result;
	const options = buildMaskOptions(result);
	const toMaskedJson = (value: unknown): string =>
		toJsonText(maskJson(value, text => maskLine(text, options)));
	const collectors: Collectors = {
		'doctor.json': () => toMaskedJson(diagnosis),
		'status.json': () => report.value && toMaskedJson(maskReport(report.value)),
		'tasks.json': async () => report.value && describeTasks(socketPath),
		'settings.txt': describeSettings,
		'versions.txt': async () => describeVersions(config.state),
		'mounts.txt': describeMounts,
		'ports.txt': async () => captureOutput('ss', '-Hltnp'),
		'network.txt': async () =>
			`${await captureOutput('ip', '-br', 'address')}\n${await captureOutput('ip', 'route')}`,
		'disks.txt': async () => captureOutput('df', '-PT', '-l'),
		'volfiles.txt': async () => describeVolfiles(config.run),
		...listStateCollectors(result),
		...listLogCollectors(config.log, options),
	};
	const leftOut: ExcludedItem[] = [...ALWAYS_EXCLUDED];
	const entries = await Promise.all(
		Object.entries(collectors).map(async ([name, collect]): Promise<readonly BundleEntry[]> => {
			try {
				const text = await collect();
				if (text !== undefined) return [{name, text: maskSecrets(text)}];
				leftOut.push({what: name, why: 'not present'});
			} catch (error) {
				leftOut.push({what: name, why: maskSecrets(summarizeError(error))});
			}
			return [];
		}),
	);
	return {entries: entries.flat(), leftOut};
};
