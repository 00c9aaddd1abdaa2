/** Renders the status page as a complete HTML document, and defines its style, script and security headers. */
import {createHash} from 'node:crypto';
import {Html, markup, renderSections} from './sections.ts';
import {type PageState} from './source.ts';

/** Uses one column on narrow screens and supports dark mode. Every state is shown in words as well as in colour. */
const STYLE = `
:root {
	color-scheme: light dark;
	--text: #1c2024; --soft: #5a636d; --line: #d5dae0; --page: #f6f7f9; --card: #fff; --link: #0b57d0;
	--good: #176639; --warn: #7a4d00; --bad: #b3261e;
	--good-back: #e3f4e8; --warn-back: #fdf1d8; --bad-back: #fce8e6; --code: #eceff3;
}
@media (prefers-color-scheme: dark) {
	:root {
		--text: #e4e7eb; --soft: #a0a9b3; --line: #343b44; --page: #14171b; --card: #1c2127; --link: #8ab4f8;
		--good: #7ddf9c; --warn: #ffca6b; --bad: #ff9d94;
		--good-back: #14301f; --warn-back: #362a10; --bad-back: #3d1a18; --code: #2a3038;
	}
}
* { box-sizing: border-box; }
body {
	margin: 0 auto; padding: 1rem; max-width: 62rem; background: var(--page); color: var(--text);
	font: 1rem/1.5 system-ui, sans-serif; overflow-wrap: anywhere;
}
header { display: flex; flex-wrap: wrap; justify-content: space-between; align-items: baseline; gap: 0 1rem; }
h1 { font-size: 1.25rem; margin: 0; }
h2 { font-size: 1rem; margin: 0 0 .5rem; }
p { margin: 0 0 .5rem; }
a { color: var(--link); }
a:focus-visible { outline: 3px solid var(--link); outline-offset: 2px; border-radius: 2px; }
main { display: grid; gap: 1rem; margin: 1rem 0; }
section { background: var(--card); border: 1px solid var(--line); border-radius: .5rem; padding: 1rem; min-width: 0; }
section > :last-child > :last-child, section > :last-child p:last-child { margin-bottom: 0; }
#reasons:empty { display: none; }
#status { padding: 0; overflow: hidden; }
#status dl { padding: .5rem 1rem; border-left: .5rem solid transparent; }
.health div { align-items: baseline; }
.health dd { font-size: 1.5rem; font-weight: bold; }
#status .healthy { background: var(--good-back); border-color: var(--good); color: var(--good); }
#status .degraded, #status .switching { background: var(--warn-back); border-color: var(--warn); color: var(--warn); }
#status .refusing { background: var(--bad-back); border-color: var(--bad); color: var(--bad); }
.reasons { list-style: none; margin: 0; padding: 0; }
.reasons li + li { border-top: 1px solid var(--line); padding-top: .75rem; margin-top: .75rem; }
.remedy { margin: 0 0 0 1rem; }
code, .uuid { font: .85em/1.4 ui-monospace, monospace; }
code { background: var(--code); border-radius: .25rem; padding: .1em .35em; }
.uuid, dt, thead th, #live, footer { color: var(--soft); }
.note { display: block; font-size: .85rem; color: var(--warn); }
.good { color: var(--good); }
.bad { color: var(--bad); }
.warn { color: var(--warn); }
td { overflow-wrap: normal; }
table { border-collapse: collapse; width: 100%; }
th, td { text-align: left; vertical-align: top; padding: .4rem .75rem .4rem 0; }
tbody tr { border-top: 1px solid var(--line); }
thead th { font-size: .85rem; font-weight: normal; padding-top: 0; overflow-wrap: normal; }
tbody th { font-weight: normal; }
dl { margin: 0; }
dl div { display: grid; grid-template-columns: 7rem 1fr; gap: 0 .75rem; padding: .2rem 0; }
dd { margin: 0; }
progress { display: block; width: 100%; height: 1rem; margin-top: .25rem; accent-color: var(--link); }
figure, figure ul { margin: 0; padding: 0; list-style: none; }
figure svg { display: block; width: 100%; height: 8rem; border-bottom: 1px solid var(--line); }
figure path { fill: var(--mark); }
figure li::before { content: ''; display: inline-block; width: .7em; height: .7em; margin-right: .5em; background: var(--mark); }
figure .changes { --mark: var(--link); }
figure .healthy { --mark: var(--good); }
figure .degraded { --mark: var(--warn); }
figure .refusing { --mark: var(--bad); }
.axis { display: flex; justify-content: space-between; font-size: .85rem; color: var(--soft); }
#live { margin: 0; }
.stale main { opacity: .55; }
.stale #live { color: var(--bad); font-weight: bold; }
footer nav a { margin-right: 1rem; }
@media (min-width: 52rem) {
	main { grid-template-columns: 1fr 1fr; align-items: start; }
	#status, #reasons, .wide { grid-column: 1 / -1; }
}
@media (max-width: 30rem) {
	body { padding: .75rem; }
	th, td { padding-right: .4rem; }
	dl div { grid-template-columns: 1fr; }
	dt { font-size: .85rem; }
}
`;

/** Runs in the browser and replaces sections as server-sent events arrive. */
const SCRIPT = `
'use strict';
(() => {
	const live = document.getElementById('live');
	const setLiveStatus = (text, stale) => {
		if (live.textContent !== text) live.textContent = text;
		document.body.classList.toggle('stale', stale);
	};
	const replaceSection = (id, html) => {
		if (id === 'title') {
			document.title = new DOMParser().parseFromString(html, 'text/html').body.textContent;
			return;
		}
		const element = document.getElementById(id);
		if (element === null) return;
		// Restore the focus of a link after its section is replaced.
		const focus = element.contains(document.activeElement) ? document.activeElement.getAttribute('href') : null;
		element.innerHTML = html;
		if (focus !== null) element.querySelector('a[href="' + CSS.escape(focus) + '"]')?.focus();
	};
	let last = document.querySelector('footer time').textContent;
	const connect = () => {
		const events = new EventSource('/v1/events');
		events.addEventListener('sections', event => {
			const {time, sections} = JSON.parse(event.data);
			last = time;
			for (const [id, html] of Object.entries(sections)) replaceSection(id, html);
			setLiveStatus('Live', false);
		});
		events.addEventListener('error', () => {
			setLiveStatus('Connection to hekafsd lost. Last update: ' + last, true);
			// The browser reconnects after a lost connection, but not after an HTTP error.
			if (events.readyState === EventSource.CLOSED) setTimeout(connect, 5000);
		});
	};
	connect();
})();
`;

const cspHash = (text: string): string => `'sha256-${createHash('sha256').update(text).digest('base64')}'`;

/** The content security policy allows only the inline style and script, by hash, and requests to this origin. */
export const PAGE_HEADERS: Readonly<Record<string, string>> = {
	'content-security-policy': [
		"default-src 'none'",
		`style-src ${cspHash(STYLE)}`,
		`script-src ${cspHash(SCRIPT)}`,
		"connect-src 'self'",
		'img-src data:',
		"base-uri 'none'",
		"form-action 'none'",
		"frame-ancestors 'none'",
	].join('; '),
	'referrer-policy': 'no-referrer',
	'x-frame-options': 'DENY',
	'cross-origin-resource-policy': 'same-origin',
	vary: 'accept',
};

/** Renders the page. The result is complete without JavaScript. */
export const renderPage = (state: PageState): string => {
	const {hostname} = state.report.node;
	const sections = renderSections(state);
	const section = (id: keyof typeof sections, heading: string, wide = false): Html =>
		markup`<section class="${wide ? 'wide' : 'part'}" aria-labelledby="${id}-heading">
			<h2 id="${id}-heading">${heading}</h2>
			<div id="${id}">${new Html(sections[id])}</div>
		</section>`;
	return `<!doctype html>\n${
		markup`<html lang="en">
			<head>
				<meta charset="utf-8" />
				<meta name="viewport" content="width=device-width, initial-scale=1" />
				<title>${new Html(sections.title)}</title>
				<link rel="icon" href="data:," />
				<style>${new Html(STYLE)}</style>
			</head>
			<body>
				<header>
					<h1>HekaFS on ${hostname}</h1>
					<p id="live" role="status">As of ${state.report.time.slice(11, 19)} UTC. Reload to update.</p>
				</header>
				<main>
					<section id="status" aria-label="Status">
						<div id="health" aria-live="polite">${new Html(sections.health)}</div>
						<div id="summary">${new Html(sections.summary)}</div>
					</section>
					<div id="reasons">${new Html(sections.reasons)}</div>
					${section('nodes', 'Nodes', true)}
					${section('activity', 'Last hour')} ${section('details', 'This node')}
				</main>
				<footer>
					<nav aria-label="Machine-readable status">
						<a href="/v1/status">Status as JSON</a> <a href="/metrics">Prometheus metrics</a>
					</nav>
					<p>For a full diagnosis, run <code>hfs_config doctor</code> on the node. Generated at <time>${state.report.time}</time>.</p>
				</footer>
				<script>${new Html(SCRIPT)}</script>
			</body>
		</html>`.text
	}\n`;
};
