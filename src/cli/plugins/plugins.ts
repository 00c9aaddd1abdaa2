/** `hfs_config plugins`: shows the validators and hooks of this node, and their results. */
import {EXIT} from '../../system/errors.ts';
import {type PluginsReport} from '../../membership/report.ts';
import {type RegisterCommand, printResult} from '../context.ts';
import {fetchStatus} from '../inspect/status.ts';
import {createPainter, type Paint} from '../terminal.ts';
import {renderRows, type Cell} from '../../system/util/text-table.ts';

const heading = (paint: Paint, titles: readonly string[]): Cell[] =>
	titles.map(text => ({text, paint: t => paint('bold', t)}));

type PluginsHook = PluginsReport['hooks'][number];

const stateCell = (state: PluginsHook['state'], paint: Paint): Cell => ({
	text: state,
	paint: text => paint(state === 'failing' || state === 'retrying' ? 'red' : 'green', text),
});

const hookRows = (hooks: readonly PluginsHook[], paint: Paint): readonly string[] => {
	if (hooks.length === 0) return [];
	const rows = hooks.map(({name, state, patterns, succeeded, failed, last}) => {
		const [at, code, duration] =
			last === null
				? ['never', '', '']
				: [last.at.slice(0, 19) + 'Z', String(last.exitCode ?? 'none'), `${last.tookMs / 1000} s`];
		return [
			name,
			stateCell(state, paint),
			String(succeeded),
			String(failed),
			at,
			code,
			duration,
			patterns.join(' '),
		];
	});
	const titles = ['HOOK', 'STATE', 'SUCCEEDED', 'FAILED', 'LAST', 'EXIT', 'TOOK', 'PATHS'];
	const errors = hooks.flatMap(({name, state, lastError}) =>
		lastError === null || state === 'ready'
			? []
			: [`${name} failed at ${lastError.at}: ${lastError.message}`],
	);
	return [...renderRows([heading(paint, titles), ...rows]), ...errors];
};

/** Formats the tables of `hfs_config plugins`. */
const formatPlugins = (plugins: PluginsReport | null, paint: Paint): string => {
	if (plugins === null) return 'This node has no plugins.\n';
	const {validators, hooks, problems} = plugins;
	const blocks = [
		validators.length === 0
			? []
			: renderRows([
					heading(paint, ['VALIDATOR', 'STATE', 'ACCEPTED', 'REFUSED', 'FAILED', 'PATHS']),
					...validators.map(({name, patterns, failing, accepted, refused, failed}) => [
						name,
						stateCell(failing ? 'failing' : 'ready', paint),
						...[accepted, refused, failed].map(String),
						patterns.join(' '),
					]),
				]),
		hookRows(hooks, paint),
		problems.map(({name, problem}) => `${paint('red', 'not in use')} ${name}: ${problem}`),
	].filter(block => block.length > 0);
	return `${blocks.map(block => block.join('\n')).join('\n\n')}\n`;
};

/** Registers `hfs_config plugins`. */
export const registerPlugins: RegisterCommand = (program, context) => {
	program
		.command('plugins')
		.description(
			"Show this node's validators and hooks; exits with 3 if one is unusable or a hook is failing",
		)
		.addHelpText('after', '\nExample: check a newly installed validator\n  hfs_config plugins')
		.action(
			context.wrapAction(async () => {
				const {plugins} = (await fetchStatus(context)).report;
				const {outColours} = context.terminal;
				printResult(context, plugins, formatPlugins(plugins, createPainter(outColours)));
				const isHealthy =
					plugins === null ||
					(plugins.problems.length === 0 && plugins.hooks.every(({state}) => state !== 'failing'));
				return isHealthy ? EXIT.ok : EXIT.degraded;
			}),
		);
};
