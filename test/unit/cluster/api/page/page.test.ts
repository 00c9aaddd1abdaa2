/** The status page: its content in each state, HTML escaping, and security headers. */
import {createHash} from 'node:crypto';
import test from 'ava';
import {ActivityRecorder} from '../../../../../src/cluster/api/page/activity.ts';
import {PAGE_HEADERS, renderPage} from '../../../../../src/cluster/api/page/document.ts';
import {markup, renderSections} from '../../../../../src/cluster/api/page/sections.ts';
import {type PageState} from '../../../../../src/cluster/api/page/source.ts';
import {type Generation} from '../../../../../src/membership/ids.ts';
import {NODE_B, REPORT, startNode} from '../../../../support/http-node.ts';
import {serverOf, setOf, uuidOf} from '../../../../support/sets.ts';

const STATE: PageState = {
	report: REPORT,
	markers: new Set(REPORT.servers.map(server => server.uuid)),
	healsPeak: 0,
	activity: new ActivityRecorder().list(0),
	peerPort: 8080,
};
const SET = setOf(3, [1, 2, 3]);
const DEGRADED: PageState = {
	...STATE,
	report: {
		...REPORT,
		node: {uuid: uuidOf(1), hostname: 'h1'},
		filesystemId: SET.filesystemId,
		set: SET,
		health: 'degraded',
		servers: [1, 2, 3].map(n => ({uuid: uuidOf(n), address: serverOf(n).address, up: n !== 3})),
		heals: {pending: 12, splitBrain: 1},
		reasons: [
			{code: 'server-down', text: 'config server h3 is down', remedy: 'run `systemctl start hekafsd` there'},
		],
	},
	markers: new Set([uuidOf(1), uuidOf(3), uuidOf(9)]),
	healsPeak: 40,
};
/** Returns the visible text. */
const stripTags = (html: string): string =>
	html
		.replaceAll(/<[^>]*>/g, ' ')
		.replaceAll(/\s+/g, ' ')
		.trim();

test('escapes interpolated text, but not nested markup', t => {
	t.is(
		markup`<p title="${'"\'<&>'}">${1}${markup`<b>${'a\u0000b'}</b>`}${[markup`x`, markup`y`]}</p>`.text,
		'<p title="&quot;&#39;&lt;&amp;&gt;">1<b>a b</b>xy</p>',
	);
});

const tableRows = (html: string): string[] =>
	[...html.matchAll(/<tr>.*?<\/tr>/g)].map(([row]) => stripTags(row));

test('shows health, quorum, heals, reasons, nodes and identifiers in that order', t => {
	const main = stripTags(/<main>.*<\/main>/s.exec(renderPage(DEGRADED))![0]);
	t.regex(
		main,
		/^Health ! degraded \(writes allowed\) Quorum 2 of 3 servers up, 2 needed Heals 12 pending.* Problems server-down: config server h3 is down run systemctl start hekafsd there Nodes .* Mount \/etc\/hekafs, epoch 3 UUID /,
	);
	t.true(renderSections(DEGRADED).reasons.includes('<code>systemctl start hekafsd</code>'));
});

test('shows no reasons while healthy', t => {
	const {title, health, summary, reasons} = renderSections(STATE);
	t.is(stripTags(health), 'Health \u2713 healthy');
	t.is(reasons, '');
	t.is(title, 'alpha: healthy · HekaFS');
	t.is(stripTags(summary), 'Quorum 2 of 2 servers up, alpha needed Heals none pending');
});

test('lists each node once, by host name, with role, state, version and last contact', t => {
	const members = [
		{uuid: uuidOf(5), addresses: ['h10'], connected: true, answers: false, joined: false},
		{uuid: uuidOf(4), addresses: ['h4'], connected: true, answers: true},
		{uuid: uuidOf(2), addresses: ['h2'], connected: true, answers: true},
	];
	const contacts = [
		{uuid: uuidOf(2), version: '0.3.0', ageMs: 1000},
		{uuid: uuidOf(3), version: '0.3.1', ageMs: 250_000},
	];
	const {nodes} = renderSections({...DEGRADED, report: {...DEGRADED.report, members}, contacts});
	t.deepEqual(tableRows(nodes), [
		'Node Role State Version Last seen',
		'h1 (local) needed for quorum server up 0.1.0',
		'h2 needed for quorum marker missing server up 0.3.0 &lt;1m ago',
		'h3 server down 0.3.1 4m ago',
		'h4 client up - -',
		'h10 - not-joined - -',
	]);
	t.true(nodes.includes('href="http://h2:8080/"'));
	t.false(nodes.includes('href="http://h1:8080/"'));
	t.regex(tableRows(renderSections(STATE).nodes)[2]!, /^beta \(10\.0\.0\.2\) server up/);
});

test('serves the version and last contact of other nodes', async t => {
	await using node = await startNode({contacts: () => [{uuid: NODE_B, version: '9.9.9', ageMs: 7_200_000}]});
	const response = await fetch(`http://127.0.0.1:${node.port}/`, {headers: {accept: 'text/html'}});
	t.regex(stripTags(await response.text()), / server up 9\.9\.9 2h ago /);
});

test('shows the progress of heals, split brain, and that a down server is not counted', t => {
	const {summary} = renderSections(DEGRADED);
	t.true(summary.includes('max="40" value="28"'));
	t.regex(stripTags(summary), /Heals 12 pending, 1 in split brain on the servers that are up$/);
	const report = {...DEGRADED.report, heals: {pending: 0, splitBrain: 0}};
	t.regex(
		stripTags(renderSections({...DEGRADED, report}).summary),
		/Heals none pending on the servers that are up$/,
	);
});

test('shows lost quorum, unknown heals and paused writes', t => {
	const gate = {state: 'refusing', generation: 0 as Generation, since: '2026-01-02T03:03:00.000Z'} as const;
	const servers = DEGRADED.report.servers.map((server, i) => ({...server, up: i === 0}));
	const refusing = {...DEGRADED.report, health: 'refusing', gate, servers, heals: null} as const;
	const closed = renderSections({...DEGRADED, report: refusing, markers: undefined});
	t.regex(stripTags(closed.health), /refusing writes/);
	t.regex(stripTags(closed.summary), /^Quorum lost: 1 of 3 servers up, 2 needed Heals unknown$/);
	t.notRegex(closed.nodes, /marker missing/);
	t.regex(stripTags(closed.details), /Gate closed since 2026-01-02 03:03:00 UTC/);
	const switching = {...refusing, gate: {...gate, state: 'switching'}} as const;
	t.regex(stripTags(renderSections({...DEGRADED, report: switching}).health), /writes paused/);
});

test('shows the followers in trouble and the running rollout directly after the health', t => {
	const followers = {current: 25, updating: 3, behind: 0, gone: 1};
	const fleet = {
		followers,
		members: {...followers, current: 1, updating: 0, gone: 0},
		rolloutSince: REPORT.time,
	};
	const {health, summary} = renderSections({...STATE, report: {...REPORT, fleet}});
	t.regex(stripTags(health), /healthy Followers ! some are gone$/);
	t.regex(
		stripTags(summary),
		/^Rollout running since \S+ UTC, 3 machines to go Machines 26 of 30 current, 3 updating, 1 gone Quorum /,
	);
});

test('omits quorum, heals and the node table for a local backend', t => {
	const {summary, nodes, details} = renderSections({...STATE, report: {...REPORT, backend: 'local'}});
	t.is(summary, '');
	t.regex(stripTags(details), /^Mount \/etc\/hekafs, local directory \(not replicated\) /);
	t.deepEqual(tableRows(nodes), []);
	t.false(details.includes('Brick'));
});

test('draws the changes and the health of the last hour, and repeats them in words', t => {
	const at = (minute: number): number => Date.UTC(2026, 0, 2, 3, minute);
	const activity = new ActivityRecorder();
	activity.recordHealth('healthy', at(56));
	activity.recordHealth('refusing', at(58));
	activity.recordHealth('healthy', at(58));
	for (const minute of [0, 59, 59, 59, 59]) activity.addChange(at(minute), at(59));
	const html = renderSections({...STATE, activity: activity.list(at(59))}).activity;
	t.is(
		stripTags(html),
		'03:00 UTC 03:59 UTC 5 changes, at most 4 per minute 3 minutes healthy 1 minute refusing, last at 03:58 UTC',
	);
	t.true(html.includes('class="changes" d="M1 100v-25h8v25zM591 100v-100h8v100z"'));
	t.true(html.includes('class="refusing" d="M581 130v-22h8v22z"'));
	t.regex(stripTags(renderSections(STATE).activity), /UTC 0 changes$/);
});

test('escapes HTML in node names, versions, reasons, paths and addresses', t => {
	const evil = `<img src=x onerror=alert(1)>"'&`;
	const page = renderPage({
		...DEGRADED,
		report: {
			...DEGRADED.report,
			version: evil,
			mountpoint: `/${evil}`,
			node: {...DEGRADED.report.node, hostname: evil},
			servers: [{uuid: uuidOf(2), address: evil, up: true}],
			members: [{uuid: uuidOf(4), addresses: [evil], connected: true}],
			reasons: [{code: 'mount-failed', text: evil, remedy: `\`${evil}\``}],
		},
		contacts: [{uuid: uuidOf(2), version: evil, ageMs: 0}],
	});
	t.true(page.includes('&lt;img src=x onerror=alert(1)&gt;'));
	t.false(page.includes('<img'));
	t.notRegex(page, / on[a-z]+="/);
});

test('allows only the inline style and script, by hash', t => {
	const page = renderPage(DEGRADED);
	const policy = PAGE_HEADERS['content-security-policy']!;
	t.regex(
		policy,
		/^default-src 'none'; style-src 'sha256-[^']+'; script-src 'sha256-[^']+'; connect-src 'self';/,
	);
	for (const tag of ['style', 'script']) {
		const found = [...page.matchAll(new RegExp(`<${tag}>(.*?)</${tag}>`, 'gs'))];
		t.is(found.length, 1);
		const hash = createHash('sha256').update(found[0]![1]!).digest('base64');
		t.true(policy.includes(`${tag}-src 'sha256-${hash}'`), tag);
	}
	t.notRegex(page, /\b(src|style)="|@import|url\(/);
	t.true(page.length < 24_000, String(page.length));
});

test('brackets IPv6 addresses in links', t => {
	const {nodes} = renderSections({
		...DEGRADED,
		report: {...DEGRADED.report, servers: [{uuid: uuidOf(2), address: 'fd00::2', up: true}]},
	});
	t.true(nodes.includes('href="http://[fd00::2]:8080/"'));
});
