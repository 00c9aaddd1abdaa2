/**
 * Collects the contents of a support bundle. Each entry is redacted and limited in size and time. Users' files are
 * never opened.
 */
import {join} from 'node:path';
import {maskJson, maskLine, maskLog, maskPlugins, maskSecrets, type MaskOptions} from './mask.ts';
import {toJsonText} from '../http/answers.ts';
import {type NodeState} from '../membership/node-state.ts';
import {type StatusReport} from '../membership/report.ts';
import {type DaemonConfig, readSettings, settingsText} from '../settings/config.ts';
import {VERSION} from '../version.ts';
import {ask, problemOf, readSmall} from './attempt.ts';

/** Only this much of the end of each log is included. */
const LOG_BYTES = 256 * 1024;
const FILE_BYTES = 64 * 1024;
const LOG_TIMEOUT_MS = 15_000;
const DMESG_LINES = 300;

export interface BundleEntry {
	/** The path in the archive, relative to its top-level directory. */
	readonly name: string;
	readonly text: string;
}

/** An item that is not in the bundle, and the reason. */
export interface LeftOut {
	readonly what: string;
	readonly why: string;
}

export interface Bundle {
	readonly entries: readonly BundleEntry[];
	readonly leftOut: readonly LeftOut[];
}

/** Data that is never included. */
export const NEVER: readonly LeftOut[] = [
	{
		what: 'stored files, including the mirror, history and retired bricks',
		why: 'they contain the configuration data',
	},
	{what: 'the journal', why: 'it contains user names and paths'},
	{what: 'the private key of this node', why: 'it gives access to all files of the cluster'},
	{what: 'the environment and command lines of processes', why: 'they may contain passwords'},
	{what: 'comments and unknown lines of the configuration file', why: 'they may contain secrets'},
	{
		what: 'file names in logs, and the rest of those lines',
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
}

/** Produces one bundle entry. `text` may reject, or resolve to undefined if there is no data. */
interface Piece {
	readonly name: string;
	readonly text: () => Promise<string | undefined>;
}

/** Determines which paths are safe to show for this node's directories. */
export const maskOptions = ({config, state}: BundleSource): MaskOptions => {
	const {mountpoint, run, log, brickDir, glusterdDir, state: stateDir} = config;
	const {backend} = config;
	return {
		shown: [
			run,
			log,
			stateDir,
			glusterdDir,
			brickDir,
			'/var/log/glusterfs',
			'/run/gluster',
			'/var/run/gluster',
		],
		trees: [
			mountpoint,
			...(state?.brick == null ? [] : [state.brick.directory]),
			...(backend.kind === 'local' ? [backend.directory] : []),
			...['copy', 'retired'].map(name => join(stateDir, name)),
			brickDir,
			join(run, 'gen'),
			join(run, 'mark'),
		],
	};
};

const output = async (program: string, args: readonly string[], timeoutMs?: number): Promise<string> => {
	const {stdout, stderr} = await ask(program, args, timeoutMs);
	return stdout === '' ? stderr : stdout;
};

const settings = async (): Promise<string> => {
	try {
		return await Promise.resolve(settingsText(readSettings([], process.env).settings));
	} catch (error) {
		// The error may quote a misplaced password.
		return problemOf(error).replaceAll(/'[^']*'/g, '\u2039value\u203A');
	}
};

const versions = async (path: string): Promise<string> => {
	const programs = await Promise.all(
		[
			output('uname', ['-srvm']),
			output('glusterfs', ['--version']).then(text => text.split('\n', 1)[0]!),
			output('grep', ['-E', '^(PRETTY_NAME|VERSION_ID)=', '/etc/os-release']),
			output('dpkg-query', ['-W', 'glusterfs-*', 'hekafs', 'fuse3', 'libfuse*']).catch(() => ''),
		].map(async text => text.catch((error: unknown) => problemOf(error))),
	);
	return [`hekafs ${VERSION}`, `node ${process.version}`, ...programs, `state directory ${path}`, ''].join(
		'\n',
	);
};

/**
 * Lists mount points and types. Options and sources of foreign filesystems are omitted, because they may contain user
 * names.
 */
const mounts = async (): Promise<string> => {
	const table = (await readSmall('/proc/self/mountinfo', 4 * LOG_BYTES))?.toString() ?? '';
	return table
		.split('\n')
		.map(line => {
			const [before = '', after = ''] = line.split(' - ');
			const type = after.split(' ')[0] ?? '';
			const isOurs = /^(fuse(\..*)?|ext4|xfs|btrfs|tmpfs|overlay)$/.test(type);
			return `${before.split(' ').slice(2, 6).join(' ')} ${type} ${isOurs ? (after.split(' ')[1] ?? '') : ''}`.trim();
		})
		.join('\n');
};

/** Reads the set record and the markers from the local brick or, without one, through the private mount. */
const machinery = ({config, state, generation}: BundleSource): readonly Piece[] => {
	const root =
		state?.brick?.directory ?? (generation === 0 ? undefined : join(config.run, 'gen', String(generation)));
	if (root === undefined) return [];
	const servers = state?.set.servers ?? [];
	const names = ['set', 'change', ...servers.map(({uuid}) => `markers/${uuid}`)];
	return [
		...names.map(name => ({
			name: `filesystem/${name}`,
			text: async () => (await readSmall(join(root, '.hekafs', name), FILE_BYTES))?.toString(),
		})),
		{
			name: 'filesystem/markers.txt',
			text: async () => output('ls', ['-la', '--', join(root, '.hekafs/markers')]),
		},
	];
};

const tail = async (file: string): Promise<string | undefined> => {
	const {exitCode, stdout, stderr} = await ask('tail', ['-c', String(LOG_BYTES), '--', file], LOG_TIMEOUT_MS);
	if (exitCode === 0) return stdout.length < LOG_BYTES ? stdout : stdout.slice(stdout.indexOf('\n') + 1);
	if (/No such file/.test(stderr)) return undefined;
	throw new Error(stderr.trim());
};

/** Logs that hekafsd itself writes. */
const OWN_LOGS: readonly string[] = ['logs/hekafsd.log', 'logs/journal.log'];

const logs = ({
	config,
}: BundleSource): readonly (readonly [name: string, read: () => Promise<string | undefined>])[] => [
	...['hekafsd', 'client', 'brick', 'self-heal', 'mark', 'repair'].map(
		name => [`logs/${name}.log`, async () => tail(join(config.log, `${name}.log`))] as const,
	),
	...['glusterd', 'glfsheal-hekafs'].map(
		name => [`logs/${name}.log`, async () => tail(`/var/log/glusterfs/${name}.log`)] as const,
	),
	[
		'logs/journal.log',
		async () =>
			output(
				'journalctl',
				['-u', 'hekafsd', '-n', '2000', '-o', 'short-iso', '--no-pager', '-q'],
				LOG_TIMEOUT_MS,
			),
	],
];

const volfiles = ({config}: BundleSource): readonly Piece[] => [
	{
		name: 'volfiles.txt',
		text: async () => {
			const {stdout} = await ask('find', [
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
						`# ${name}\n${(await readSmall(join(config.run, name), FILE_BYTES))?.toString() ?? ''}`,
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
export const gather = async (
	source: BundleSource,
	diagnosis: unknown,
	status: StatusReport | null,
): Promise<Bundle> => {
	const options = maskOptions(source);
	const {config} = source;
	const plain = (text: string): string => maskSecrets(text);
	const json = (value: unknown): string => toJsonText(maskJson(value, text => maskLine(text, options)));
	const pieces: readonly Piece[] = [
		{name: 'doctor.json', text: async () => Promise.resolve(json(diagnosis))},
		{
			name: 'status.json',
			text: async () =>
				Promise.resolve(
					status === null
						? undefined
						: json({...status, plugins: status.plugins && maskPlugins(status.plugins)}),
				),
		},
		{name: 'settings.txt', text: async () => plain(await settings())},
		{name: 'versions.txt', text: async () => versions(config.state)},
		{name: 'mounts.txt', text: async () => plain(await mounts())},
		{name: 'ports.txt', text: async () => output('ss', ['-Hltnp'])},
		{
			name: 'network.txt',
			text: async () => `${await output('ip', ['-br', 'address'])}\n${await output('ip', ['route'])}`,
		},
		{name: 'disks.txt', text: async () => output('df', ['-PT', '-l'])},
		{
			name: 'dmesg.txt',
			text: async () => {
				const {exitCode, stdout, stderr} = await ask('dmesg', [], LOG_TIMEOUT_MS);
				if (exitCode !== 0) throw new Error(stderr.trim());
				return maskLog(stdout.split('\n').slice(-DMESG_LINES).join('\n'), options, 'kernel');
			},
		},
		...['state.json', 'journal.json'].map(name => ({
			name: `state/${name}`,
			text: async () => (await readSmall(join(config.state, name), FILE_BYTES))?.toString(),
		})),
		...machinery(source),
		...volfiles(source),
		...logs(source).map(([name, read]) => ({
			name,
			text: async () => {
				const text = await read();
				if (text === undefined) return undefined;
				return maskLog(text, options, OWN_LOGS.includes(name) ? 'hekafsd' : 'glusterfs');
			},
		})),
	];
	const leftOut: LeftOut[] = [...NEVER];
	const entries = await Promise.all(
		pieces.map(async ({name, text}): Promise<readonly BundleEntry[]> => {
			try {
				const read = await text();
				// Redact again, in case a collector did not.
				if (read !== undefined) return [{name, text: plain(read)}];
				leftOut.push({what: name, why: 'not present'});
			} catch (error) {
				leftOut.push({what: name, why: plain(problemOf(error))});
			}
			return [];
		}),
	);
	return {entries: entries.flat(), leftOut};
};
