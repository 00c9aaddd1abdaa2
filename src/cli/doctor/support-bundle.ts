/**
 * Collects the contents of a support bundle. Each entry is redacted and limited in size and time. Users' files are
 * never opened.
 */
import {join} from 'node:path';
import {maskJson, maskLine, maskLog, maskPlugins, maskSecrets, type MaskOptions} from './mask.ts';
import {queryControl} from '../../cluster/api/control-client.ts';
import {toJsonText} from '../../cluster/api/responses.ts';
import {type NodeState} from '../../membership/node-state.ts';
import {type StatusReport, withoutFileNames} from '../../membership/report.ts';
import {type DaemonConfig, readSettings, formatSettings} from '../../daemon/settings/config.ts';
import {VERSION} from '../../system/version.ts';
import {readFileHead} from './attempt.ts';
import {summarizeError} from '../../system/errors.ts';
import {runDiagnosticCommand} from '../../system/subprocess/command.ts';
import {type TaskReport} from '../../system/util/tasks.ts';

/** Only this much of the end of each log is included. */
const LOG_BYTES = 256 * 1024;
const FILE_BYTES = 64 * 1024;
const LOG_TIMEOUT_MS = 15_000;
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

export interface BundleSource {
	readonly config: DaemonConfig;
	/** Null if unknown. */
	readonly state: NodeState | null;
	/** The number of the private mount in use; 0 for none. */
	readonly generation: number;
	/** The control socket of hekafsd. */
	readonly socketPath: string;
}

/** Produces one bundle entry. `text` may reject, or resolve to undefined if there is no data. */
interface BundleCollector {
	readonly name: string;
	readonly text: () => Promise<string | undefined>;
}

/** Determines which paths are safe to show for this node's directories. */
const buildMaskOptions = ({config, state}: BundleSource): MaskOptions => {
	const {mountpoint, run, log, brickDir, glusterdDir, state: stateDir} = config;
	const {backend} = config;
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

const captureOutput = async (
	program: string,
	args: readonly string[],
	timeoutMs?: number,
): Promise<string> => {
	const {stdout, stderr} = await runDiagnosticCommand(program, args, timeoutMs);
	return stdout === '' ? stderr : stdout;
};

const describeSettings = async (): Promise<string> => {
	try {
		return await Promise.resolve(formatSettings(readSettings([], process.env).settings));
	} catch (error) {
		// The error may quote a misplaced password.
		return summarizeError(error).replaceAll(/'[^']*'/g, '\u2039value\u203A');
	}
};

const describeVersions = async (path: string): Promise<string> => {
	const programs = await Promise.all(
		[
			captureOutput('uname', ['-srvm']),
			captureOutput('glusterfs', ['--version']).then(text => text.split('\n', 1)[0]!),
			captureOutput('grep', ['-E', '^(PRETTY_NAME|VERSION_ID)=', '/etc/os-release']),
			captureOutput('dpkg-query', ['-W', 'glusterfs-*', 'hekafs', 'fuse3', 'libfuse*']).catch(() => ''),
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
	const table = (await readFileHead('/proc/self/mountinfo', 4 * LOG_BYTES))?.toString() ?? '';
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
const describeTasks = async ({socketPath}: BundleSource): Promise<string> => {
	// The cast is safe: only root can serve the control socket.
	const tasks = JSON.parse(await queryControl('/v1/tasks', {socketPath})) as readonly TaskReport[];
	return toJsonText(tasks.map(({error, ...task}) => ({...task, isFailing: error !== null})));
};

/** Reads the set record and the markers from the local brick or, without one, through the private mount. */
const metadataCollectors = ({config, state, generation}: BundleSource): readonly BundleCollector[] => {
	const root =
		state?.brick?.directory ?? (generation === 0 ? undefined : join(config.run, 'gen', String(generation)));
	if (root === undefined) return [];
	const servers = state?.set.servers ?? [];
	const names = ['set', 'change', ...servers.map(({uuid}) => `markers/${uuid}`)];
	return [
		...names.map(name => ({
			name: `filesystem/${name}`,
			text: async () => (await readFileHead(join(root, '.hekafs', name), FILE_BYTES))?.toString(),
		})),
		{
			name: 'filesystem/markers.txt',
			text: async () => captureOutput('ls', ['-la', '--', join(root, '.hekafs/markers')]),
		},
	];
};

const readTail = async (file: string): Promise<string | undefined> => {
	const {exitCode, stdout, stderr} = await runDiagnosticCommand(
		'tail',
		['-c', String(LOG_BYTES), '--', file],
		LOG_TIMEOUT_MS,
	);
	if (exitCode === 0) return stdout.length < LOG_BYTES ? stdout : stdout.slice(stdout.indexOf('\n') + 1);
	if (/No such file/.test(stderr)) return undefined;
	throw new Error(stderr.trim());
};

/** Logs that hekafsd itself writes. */
const DAEMON_LOGS: readonly string[] = ['logs/hekafsd.log', 'logs/journal.log'];

const listLogReaders = ({
	config,
}: BundleSource): readonly (readonly [name: string, read: () => Promise<string | undefined>])[] => [
	...['hekafsd', 'client', 'brick', 'self-heal', 'mark', 'repair'].map(
		name => [`logs/${name}.log`, async () => readTail(join(config.log, `${name}.log`))] as const,
	),
	...['glusterd', 'glfsheal-hekafs'].map(
		name => [`logs/${name}.log`, async () => readTail(`/var/log/glusterfs/${name}.log`)] as const,
	),
	[
		'logs/journal.log',
		async () =>
			captureOutput(
				'journalctl',
				['-u', 'hekafsd', '-n', '2000', '-o', 'short-iso', '--no-pager', '-q'],
				LOG_TIMEOUT_MS,
			),
	],
];

const volfileCollectors = ({config}: BundleSource): readonly BundleCollector[] => [
	{
		name: 'volfiles.txt',
		text: async () => {
			const {stdout} = await runDiagnosticCommand('find', [
				config.run,
				'-xdev',
				'-maxdepth',
				'1',
				'-name',
				'*.vol',
				'-printf',
				'%f\\n',
			]);
			const files = stdout
				.split('\n')
				.filter(name => name !== '')
				.toSorted();
			const texts = await Promise.all(
				files.map(
					async name =>
						`# ${name}\n${(await readFileHead(join(config.run, name), FILE_BYTES))?.toString() ?? ''}`,
				),
			);
			return texts.join('\n');
		},
	},
];

/**
 * Collects and redacts all entries. An entry that cannot be read is listed in `leftOut`.
 * @param diagnosis The output of `doctor --json`, as an object.
 * @param status The status report of hekafsd; null if there is none.
 */
export const collectBundle = async (
	source: BundleSource,
	diagnosis: unknown,
	status: StatusReport | null,
): Promise<SupportBundle> => {
	const options = buildMaskOptions(source);
	const {config} = source;
	const redact = (text: string): string => maskSecrets(text);
	const toMaskedJson = (value: unknown): string =>
		toJsonText(maskJson(value, text => maskLine(text, options)));
	const collectors: readonly BundleCollector[] = [
		{name: 'doctor.json', text: async () => Promise.resolve(toMaskedJson(diagnosis))},
		{
			name: 'status.json',
			text: async () =>
				Promise.resolve(
					status === null
						? undefined
						: toMaskedJson({
								...withoutFileNames(status),
								plugins: status.plugins && maskPlugins(status.plugins),
							}),
				),
		},
		{name: 'tasks.json', text: async () => (status === null ? undefined : describeTasks(source))},
		{name: 'settings.txt', text: async () => redact(await describeSettings())},
		{name: 'versions.txt', text: async () => describeVersions(config.state)},
		{name: 'mounts.txt', text: async () => redact(await describeMounts())},
		{name: 'ports.txt', text: async () => captureOutput('ss', ['-Hltnp'])},
		{
			name: 'network.txt',
			text: async () =>
				`${await captureOutput('ip', ['-br', 'address'])}\n${await captureOutput('ip', ['route'])}`,
		},
		{name: 'disks.txt', text: async () => captureOutput('df', ['-PT', '-l'])},
		{
			name: 'dmesg.txt',
			text: async () => {
				const {exitCode, stdout, stderr} = await runDiagnosticCommand('dmesg', [], LOG_TIMEOUT_MS);
				if (exitCode !== 0) throw new Error(stderr.trim());
				return maskLog(stdout.split('\n').slice(-DMESG_LINES).join('\n'), options, 'kernel');
			},
		},
		...['state.json', 'journal.json'].map(name => ({
			name: `state/${name}`,
			text: async () => (await readFileHead(join(config.state, name), FILE_BYTES))?.toString(),
		})),
		...metadataCollectors(source),
		...volfileCollectors(source),
		...listLogReaders(source).map(([name, read]) => ({
			name,
			text: async () => {
				const text = await read();
				if (text === undefined) return undefined;
				return maskLog(text, options, DAEMON_LOGS.includes(name) ? 'hekafsd' : 'glusterfs');
			},
		})),
	];
	const leftOut: ExcludedItem[] = [...ALWAYS_EXCLUDED];
	const entries = await Promise.all(
		collectors.map(async ({name, text}): Promise<readonly BundleEntry[]> => {
			try {
				const read = await text();
				// Redact again, in case a collector did not.
				if (read !== undefined) return [{name, text: redact(read)}];
				leftOut.push({what: name, why: 'not present'});
			} catch (error) {
				leftOut.push({what: name, why: redact(summarizeError(error))});
			}
			return [];
		}),
	);
	return {entries: entries.flat(), leftOut};
};
