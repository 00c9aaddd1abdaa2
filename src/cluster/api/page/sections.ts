/** Renders the sections of the status page: health, rollout and counts first, then problems and nodes, and identifiers last. */
import {findIndispensableServers} from '../../../membership/indispensable.ts';
import {type Reason} from '../../../membership/reason.ts';
import {type StatusReport} from '../../../membership/report.ts';
import {type ActivityMinute, HEALTH_LEVELS} from './activity.ts';
import {type PageState} from './source.ts';
import {buildNodeRows, countNoun, type StatusNode, summarizeFleetCounts, summarizeStatus} from './summary.ts';
import {formatHostPort} from '../../../membership/address.ts';

/** Trusted HTML, which `markup` inserts without escaping. */
export class Html {
	readonly text: string;

	constructor(text: string) {
		this.text = text;
	}
}

const ESCAPES: Readonly<Record<string, string>> = {
	'&': '&amp;',
	'<': '&lt;',
	'>': '&gt;',
	'"': '&quot;',
	"'": '&#39;',
};

/** Escapes text for HTML and for quoted attributes. Control characters, which HTML cannot represent, become spaces. */
const escapeHtml = (text: string): string =>
	text
		// oxlint-disable-next-line no-control-regex -- the pattern must match control characters
		.replaceAll(/[\u0000-\u001f\u007f-\u009f]/g, ' ')
		.replaceAll(/[&<>"']/g, character => ESCAPES[character]!);

export type HtmlPart = string | number | Html | readonly Html[];

const renderPart = (part: HtmlPart): string => {
	if (part instanceof Html) return part.text;
	return typeof part === 'object' ? part.map(each => each.text).join('') : escapeHtml(String(part));
};

/** A template tag that escapes all values except `Html`. Attribute values must be quoted in the template. */
export const markup = (texts: TemplateStringsArray, ...parts: readonly HtmlPart[]): Html =>
	new Html(texts.map((text, i) => text + (i < parts.length ? renderPart(parts[i]!) : '')).join(''));

const EMPTY = new Html('');

const HEALTH = {
	healthy: {symbol: '\u2713', text: 'healthy'},
	degraded: {symbol: '!', text: 'degraded (writes allowed)'},
	refusing: {symbol: '\u2715', text: 'refusing writes'},
	switching: {symbol: '\u2026', text: 'writes paused for a change or repair'},
} as const;

const displayedHealth = ({health, gate}: StatusReport): keyof typeof HEALTH =>
	gate.state === 'switching' ? 'switching' : health;

/** Renders `2026-01-02T03:04:05.678Z` as `2026-01-02 03:04:05 UTC`. */
const renderTime = (iso: string): Html =>
	markup`<time datetime="${iso}">${iso.replace('T', ' ').replace(/(\.\d+)?Z$/, ' UTC')}</time>`;

/** Renders text in which backticks enclose commands. */
const renderProse = (text: string): readonly Html[] =>
	text.split('`').map((part, i) => (i % 2 === 1 ? markup`<code>${part}</code>` : markup`${part}`));

const renderField = (label: string, value: HtmlPart): Html =>
	markup`<div>
		<dt>${label}</dt>
		<dd>${value}</dd>
	</div>`;

/** Screen readers announce every change of this section, so it contains no counters or times. */
const renderHealth = ({report}: PageState): Html => {
	const health = displayedHealth(report);
	const {symbol, text} = HEALTH[health];
	const field = (label: string, style: string, sign: string, value: string): Html =>
		markup`<dl class="health ${style}">${renderField(label, markup`<span aria-hidden="true">${sign}</span> ${value}`)}</dl>`;
	const problems = (['behind', 'gone'] as const).filter(state => (report.fleet?.followers[state] ?? 0) > 0);
	const followers = field(
		'Followers',
		'degraded',
		HEALTH.degraded.symbol,
		`some are ${problems.join(' or ')}`,
	);
	return markup`${field('Health', health, symbol, text)}${problems.length > 0 ? followers : EMPTY}`;
};

const renderHealProgress = ({report, healsPeak}: PageState): Html => {
	const pending = report.heals?.pending ?? 0;
	if (pending === 0) return EMPTY;
	const total = Math.max(healsPeak, pending);
	return markup`<progress aria-label="Heal progress" max="${total}" value="${total - pending}"></progress>`;
};

const renderSummary = (state: PageState): Html => {
	const lines = [...summarizeFleetCounts(state.report), ...summarizeStatus(state.report)];
	const fields = lines
		.filter(({label}) => label !== 'Mount')
		.map(({label, text, isCritical}) => {
			const value = isCritical === true ? markup`<strong class="bad">${text}</strong>` : markup`${text}`;
			return renderField(label, label === 'Heals' ? [value, renderHealProgress(state)] : value);
		});
	return fields.length === 0 ? EMPTY : markup`<dl>${fields}</dl>`;
};

/** The resolution is one minute, because each update of the table clears the reader's text selection. */
const formatAge = (ageMs: number): string => {
	const minutes = Math.floor(ageMs / 60_000);
	if (minutes < 1) return '<1m ago';
	if (minutes < 60) return `${minutes}m ago`;
	return minutes < 24 * 60 ? `${Math.floor(minutes / 60)}h ago` : `${Math.floor(minutes / (24 * 60))}d ago`;
};

const renderNodeRow = (state: PageState, node: StatusNode, notes: readonly string[]): Html => {
	const {report, contacts, peerPort} = state;
	const contact = contacts?.find(({uuid}) => uuid === node.uuid);
	const [version, lastSeen] =
		node.uuid === report.node.uuid
			? [report.version, '']
			: [contact?.version ?? '-', contact === undefined ? '-' : formatAge(contact.ageMs)];
	const link =
		node.address === undefined
			? markup`${node.name}`
			: markup`<a href="http://${formatHostPort(node.address, peerPort)}/">${node.name}</a>`;
	const style = node.state === 'up' ? 'good' : node.state === 'down' ? 'bad' : 'warn';
	return markup`<tr>
		<th scope="row" title="${node.uuid}">${link}${notes.map(note => markup` <span class="note">${note}</span>`)}</th>
		<td>${node.role}</td>
		<td class="${style}">${node.state}</td>
		<td>${version}</td>
		<td>${lastSeen}</td>
	</tr>`;
};

const NODE_COLUMNS = ['Node', 'Role', 'State', 'Version', 'Last seen'];

const renderNodes = (state: PageState): Html => {
	const {report, markers} = state;
	if (report.backend === 'local') return markup`<p>The local backend has no other nodes.</p>`;
	const up = new Set(report.servers.filter(server => server.up).map(server => server.uuid));
	const needed = new Set<string>(report.set === null ? [] : findIndispensableServers(report.set, up));
	const withoutMarker = new Set<string>(
		report.servers.filter(({uuid}) => markers?.has(uuid) === false).map(({uuid}) => uuid),
	);
	const rows = buildNodeRows(report).map(node =>
		renderNodeRow(state, node, [
			...(needed.has(node.uuid) ? ['needed for quorum'] : []),
			...(withoutMarker.has(node.uuid) ? ['marker missing'] : []),
		]),
	);
	return markup`<table>
		<thead>
			<tr>${NODE_COLUMNS.map(column => markup`<th scope="col">${column}</th>`)}</tr>
		</thead>
		<tbody>
			${rows}
		</tbody>
	</table>`;
};

const renderReason = ({code, text, remedy}: Reason): Html =>
	markup`<li>
		<p><strong>${code}:</strong> ${renderProse(text)}</p>
		<p class="remedy">${renderProse(remedy)}</p>
	</li>`;

const renderReasons = ({report}: PageState): Html =>
	report.reasons.length === 0
		? EMPTY
		: markup`<section aria-labelledby="reasons-heading">
				<h2 id="reasons-heading">Problems</h2>
				<ul class="reasons">${report.reasons.map(renderReason)}</ul>
			</section>`;

const describeMirror = ({mirror}: StatusReport): Html =>
	mirror?.checkedAt == null ? markup`not created yet` : markup`as of ${renderTime(mirror.checkedAt)}`;

const renderDetails = ({report}: PageState): Html => {
	const {brick, gate} = report;
	const gateState = gate.state === 'refusing' ? 'closed' : gate.state;
	const brickState =
		brick === null ? 'none' : `${brick.running ? 'running' : 'not running'}, port ${brick.port}`;
	const glusterFields = [
		renderField('Filesystem', markup`<span class="uuid">${report.filesystemId ?? 'none yet'}</span>`),
		renderField('Brick', brickState),
		renderField('Mirror', describeMirror(report)),
	];
	return markup`<dl>
		${renderField('Mount', summarizeStatus(report).find(({label}) => label === 'Mount')!.text)}
		${renderField('UUID', markup`<span class="uuid">${report.node.uuid}</span>`)}
		${renderField('Version', report.version)}
		${renderField('Gate', markup`${gateState} since ${renderTime(gate.since)}`)}
		${report.backend === 'local' ? EMPTY : glusterFields}
	</dl>`;
};

/** In SVG units, of which a minute is 10 wide. The bars of the health differ in height as well as in colour. */
const CHART = {changesHeight: 100, height: 130, healthHeights: {healthy: 6, degraded: 14, refusing: 22}};

/** Draws one bar for each minute, upwards from the y coordinate `base`. */
const renderBars = (style: string, base: number, heights: readonly number[]): Html => {
	const bars = heights.map((height, i) =>
		height === 0 ? '' : `M${i * 10 + 1} ${base}v-${height}h8v${height}z`,
	);
	return markup`<path class="${style}" d="${bars.join('')}" />`;
};

const formatMinute = ({startMs}: ActivityMinute): string =>
	`${new Date(startMs).toISOString().slice(11, 16)} UTC`;

/** The caption is the legend, and replaces the chart for screen readers. */
const renderActivity = ({activity}: PageState): Html => {
	const counts = activity.map(({changes}) => changes);
	const [total, peak] = [counts.reduce((sum, count) => sum + count, 0), Math.max(1, ...counts)];
	const changeHeights = counts.map(count => Math.ceil((count * CHART.changesHeight) / peak));
	const levels = HEALTH_LEVELS.filter(level => activity.some(({health}) => health === level));
	const healthBars = levels.map(level => {
		const heights = activity.map(({health}) => (health === level ? CHART.healthHeights[level] : 0));
		return renderBars(level, CHART.height, heights);
	});
	const legend = levels.map(level => {
		const minutes = activity.filter(({health}) => health === level);
		const last = level === 'healthy' ? '' : `, last at ${formatMinute(minutes.at(-1)!)}`;
		return markup`<li class="${level}">${countNoun(minutes.length, 'minute')} ${level}${last}</li>`;
	});
	return markup`<figure>
		<svg viewBox="0 0 ${activity.length * 10} ${CHART.height}" preserveAspectRatio="none" role="img"
			aria-label="Changes per minute, above this node's worst health in each minute">
			${renderBars('changes', CHART.changesHeight, changeHeights)} ${healthBars}
		</svg>
		<p class="axis"><span>${formatMinute(activity[0]!)}</span> <span>${formatMinute(activity.at(-1)!)}</span></p>
		<figcaption>
			<ul>
				<li class="changes">${countNoun(total, 'change')}${total === 0 ? '' : `, at most ${peak} per minute`}</li>
				${legend}
			</ul>
		</figcaption>
	</figure>`;
};

const renderTitle = ({report}: PageState): Html =>
	markup`${report.node.hostname}: ${HEALTH[displayedHealth(report)].text} \u00B7 HekaFS`;

const RENDERERS = {
	title: renderTitle,
	health: renderHealth,
	summary: renderSummary,
	nodes: renderNodes,
	reasons: renderReasons,
	activity: renderActivity,
	details: renderDetails,
} as const;
export type SectionId = keyof typeof RENDERERS;
export type PageSections = Readonly<Record<SectionId, string>>;

/** Renders all sections, keyed by the ID of the element that each fills. `title` is escaped text without tags. */
export const renderSections = (state: PageState): PageSections =>
	Object.fromEntries(
		Object.entries(RENDERERS).map(([id, render]) => [
			id,
			// Collapse the indentation of the templates.
			render(state).text.replaceAll(/\s+/g, ' ').trim(),
		]),
	) as Record<SectionId, string>;
