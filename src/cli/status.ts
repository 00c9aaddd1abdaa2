/** `hfs_config status`: shows the state of the filesystem as this node sees it; with `--watch` again after each change. */
import {setTimeout as sleep} from 'node:timers/promises';
import {describeError, EXIT, HekafsError} from '../errors.ts';
import {queryControl, runControl} from '../http/control-client.ts';
import {indispensableServers} from '../membership/indispensable.ts';
import {brickWord, connectionWord, healsAmong} from '../membership/report-text.ts';
import {parseReport, type StatusReport} from '../membership/report.ts';
import {parseSeconds} from '../settings/config-values.ts';
import {type Cell, renderRows, wrap} from '../util/text-table.ts';
import {type AddCommand, type CommandContext, exitOfHealth} from './context.ts';
import {type Colour, type Paint, painter} from './terminal.ts';

const HEALTH: Record<StatusReport['health'], readonly [Colour, string]> = {
	healthy: ['green', 'healthy'],
	degraded: ['yellow', 'degraded: writes are admitted, redundancy is not complete'],
	refusing: ['red', 'refusing: writes are refused'],
};

/** `2026-01-02T03:04:05.678Z` as `2026-01-02 03:04:05 UTC`. */
const timeText = (iso: string): string => iso.replace('T', ' ').replace(/(\.\d+)?Z$/, ' UTC');

const gateText = ({gate}: StatusReport): string => {
	const since = `since ${timeText(gate.since)}`;
	switch (gate.state) {
		case 'open':
			return `open ${since}`;
		case 'switching':
			return `switching ${since}: writes wait for a change or repair`;
		case 'refusing':
			return `closed ${since}`;
		default:
			return gate.state satisfies never;
	}
};

const filesystemText = (report: StatusReport): string => {
	if (report.backend === 'local') return 'a local directory, not replicated';
	if (report.filesystemId === null) return 'none yet';
	return report.set === null ? report.filesystemId : `${report.filesystemId}, epoch ${report.set.epoch}`;
};

const brickText = ({brick, serving}: StatusReport): string => {
	if (brick === null) return serving ? 'missing' : 'none: this node is no config server';
	const epoch = brick.epoch === null ? '' : `, epoch ${brick.epoch}`;
	return `${brick.running ? 'running' : 'not running'}, port ${brick.port}${epoch}`;
};

const healsText = (report: StatusReport): string => {
	const {heals} = report;
	if (heals === null) return 'not known';
	const among = healsAmong(report);
	if (heals.pending === 0 && heals.splitBrain === 0) return `nothing pending${among}`;
	const splitBrain = heals.splitBrain === 0 ? '' : `, ${heals.splitBrain} in split brain`;
	return `${heals.pending} pending${splitBrain}${among}`;
};

const factRow = (paint: Paint, name: string, text: string, colour?: Colour): readonly Cell[] => [
	{text: name, paint: t => paint('dim', t)},
	colour === undefined ? {text} : {text, paint: t => paint(colour, t)},
];

const facts = (report: StatusReport, paint: Paint): ReadonlyArray<readonly Cell[]> => {
	const [colour, health] = HEALTH[report.health];
	const splitBrain = (report.heals?.splitBrain ?? 0) > 0;
	return [
		factRow(paint, 'node', `${report.node.hostname}  ${report.node.uuid}`),
		factRow(paint, 'health', health, colour),
		factRow(paint, 'gate', gateText(report)),
		factRow(paint, 'mounted at', report.mountpoint),
		factRow(paint, 'filesystem', filesystemText(report)),
		...(report.backend === 'gluster'
			? [
					factRow(paint, 'brick', brickText(report)),
					factRow(paint, 'heals', healsText(report), splitBrain ? 'red' : undefined),
				]
			: []),
	];
};

/** A note beside a server that is needed for the quorum, or is this node. */
const serverNote = (report: StatusReport, uuid: string, indispensable: ReadonlySet<string>): string =>
	[uuid === report.node.uuid ? 'this node' : '', indispensable.has(uuid) ? 'no quorum without it' : '']
		.filter(note => note !== '')
		.join('; ');

const servers = (report: StatusReport, paint: Paint): Cell[][] => {
	const up = new Set(report.servers.filter(server => server.up).map(server => server.uuid));
	const indispensable = new Set<string>(report.set === null ? [] : indispensableServers(report.set, up));
	return [
		['SERVER', 'ADDRESS', 'BRICK'].map(text => ({text, paint: t => paint('bold', t)})),
		...report.servers.map((server): Cell[] => [
			{text: server.uuid},
			{text: server.address},
			{text: brickWord(report, server), paint: t => paint(server.up ? 'green' : 'red', t)},
			{text: serverNote(report, server.uuid, indispensable), paint: t => paint('dim', t)},
		]),
	];
};

const members = (report: StatusReport, paint: Paint): Cell[][] => [
	['MEMBER', 'ADDRESSES', 'GLUSTERD', 'HEKAFSD'].map(text => ({text, paint: t => paint('bold', t)})),
	...report.members.map((member): Cell[] => {
		const {uuid, addresses, connected, answers, joined} = member;
		return [
			{text: uuid},
			{text: addresses.join(' ')},
			{
				text: connectionWord(member),
				paint: t => paint(connected && (answers !== false || joined === false) ? 'green' : 'yellow', t),
			},
			answers === undefined
				? {text: 'not asked yet'}
				: answers
					? {text: 'answers', paint: t => paint('green', t)}
					: {text: joined === false ? 'not joined' : 'silent', paint: t => paint('yellow', t)},
		];
	}),
];

const reasons = (report: StatusReport, paint: Paint, width: number): string[] =>
	report.reasons.flatMap(({code, text, remedy}) => [
		paint(report.health === 'refusing' ? 'red' : 'yellow', code),
		...wrap(text, width, '  '),
		...wrap(remedy, width, '     ', '  -> '),
	]);

/**
 * @param width columns to wrap sentences at
 * @returns lines with a newline at the end; no line ends in a space
 */
export const statusText = (report: StatusReport, paint: Paint, width: number): string => {
	const blocks = [
		renderRows(facts(report, paint)),
		report.servers.length === 0 ? [] : renderRows(servers(report, paint)),
		report.members.length === 0 ? [] : renderRows(members(report, paint)),
		reasons(report, paint, width),
		report.reasons.length === 0
			? []
			: [
					paint(
						'dim',
						'hfs_config doctor looks at the other nodes and the network, too, and says what to do first.',
					),
				],
	].filter(block => block.length > 0);
	return `${blocks.map(block => block.join('\n')).join('\n\n')}\n`;
};

const CLEAR_SCREEN = '\u001B[H\u001B[2J\u001B[3J';

interface ShownStatus {
	readonly report: StatusReport;
	/** The text that is shown. */
	readonly shown: string;
}

/** The parts whose change is shown. The times of the report and of the copy's last look change always. */
const essence = ({report: {copy, ...report}}: ShownStatus): string =>
	JSON.stringify({
		...report,
		time: '',
		copy: copy && {...copy, checkedAt: null, ageSeconds: null, lookMs: null},
	});

/**
 * @param look asks once; its HekafsError, for example when hekafsd is down, is shown like a state
 * @param intervalMs between two looks
 * @returns the last state, once the signal of the context has fired; undefined when there was none
 */
const watch = async (
	context: CommandContext,
	look: () => Promise<ShownStatus>,
	intervalMs: number,
): Promise<StatusReport | undefined> => {
	const {signal, terminal} = context;
	let before = '';
	let last: StatusReport | undefined;
	// A function, since the compiler would assume that the property stays false.
	const interrupted = (): boolean => signal.aborted;
	while (!interrupted()) {
		let shown: string;
		let now: string;
		try {
			const seen = await look();
			last = seen.report;
			({shown} = seen);
			now = essence(seen);
		} catch (error) {
			if (interrupted()) break;
			if (!(error instanceof HekafsError)) throw error;
			last = undefined;
			now = shown = context.json()
				? `${JSON.stringify({error: {code: error.code, message: error.message}})}\n`
				: `hfs_config: ${describeError(error)}\n`;
		}
		if (now !== before) {
			const first = before === '';
			before = now;
			if (terminal.outIsTerminal && !context.json()) terminal.out(CLEAR_SCREEN + shown);
			else terminal.out(first || context.json() ? shown : `\n${shown}`);
		}
		await sleep(intervalMs, undefined, {signal}).catch(() => undefined);
	}
	return last;
};

/** Asks the daemon for its report. @returns it, and its text as it came */
export const fetchStatus = async (
	context: CommandContext,
): Promise<{readonly report: StatusReport; readonly text: string}> => {
	const text = await queryControl('/v1/status', {
		socketPath: context.socketPath(),
		signal: context.signal,
	});
	const read = parseReport(Buffer.from(text));
	if (read.kind === 'report') return {report: read.report, text};
	throw new HekafsError('HEKAFS_PEER_INVALID', `hekafsd's status report is not valid: ${read.problem}`, {
		remedy: 'Use the hfs_config of the same version as hekafsd.',
	});
};

/** As `fetchStatus`, but waits until the filesystem is in use: a script may have just started hekafsd. */
export const fetchStatusAtRest: typeof fetchStatus = async context => {
	const seen = await fetchStatus(context);
	if (seen.report.gate.state === 'open') return seen;
	const {signal} = context;
	await runControl('/v1/verify', {}, () => undefined, {socketPath: context.socketPath(), signal});
	return fetchStatus(context);
};

/** How often `--watch` looks by default. */
const WATCH_S = 1;

/** For scripts that watch, each state is one line. */
const shown = (context: CommandContext, report: StatusReport, text: string, watching: boolean): string => {
	const {outColours, width} = context.terminal;
	if (!context.json()) return statusText(report, painter(outColours), width);
	return watching ? `${JSON.stringify(report)}\n` : text;
};

export const addStatus: AddCommand = (program, context) => {
	program
		.command('status')
		.description('show the state; exit code 0 healthy, 3 degraded, 4 refusing writes, 5 hekafsd is down')
		.option('--json', 'print the status report as JSON')
		.option(
			'--watch [s]',
			'show it again whenever it changes, looking every S seconds',
			parseSeconds(0.1, 3600),
		)
		.addHelpText(
			'after',
			'\nExamples: in a health check; while a server is repaired\n  hfs_config status --json | jq -r .health\n  hfs_config status --watch',
		)
		.action(
			context.ends(async (options: {watch?: number | true}) => {
				const look = async (): Promise<ShownStatus> => {
					const {report, text} = await fetchStatus(context);
					return {report, shown: shown(context, report, text, options.watch !== undefined)};
				};
				if (options.watch === undefined) {
					const seen = await look();
					context.terminal.out(seen.shown);
					return exitOfHealth(seen.report.health);
				}
				const seconds = options.watch === true ? WATCH_S : options.watch;
				const last = await watch(context, look, seconds * 1000);
				return last === undefined ? EXIT.down : exitOfHealth(last.health);
			}),
		);
};
