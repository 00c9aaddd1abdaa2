/**
 * Tests the status page in a real browser: live updates, narrow screens, keyboard navigation and no external requests.
 */
import type {Page} from 'playwright-core';
import {Chromium} from '../support/clients/chromium.ts';
import {ROOT, fetchStatus, waitForSentinel} from '../support/cluster/cluster.ts';
import {LAB, soakTest} from '../support/requirements.ts';
import {DEFAULT_TIMEOUT_MS, waitFor} from '../support/wait-for.ts';
import {MANUAL_MOUNT, mountManually} from '../support/cluster/manual-mount.ts';
import {sharedCluster} from '../support/cluster/shared-cluster.ts';

const oneServer = sharedCluster(1);

const NEEDS = [...LAB, 'gluster', 'chromium'] as const;

/** Waits until a part of the page has this text. */
const waitForText = async (page: Page, selector: string, text: string | RegExp): Promise<void> => {
	await page.locator(selector, {hasText: text}).first().waitFor({timeout: DEFAULT_TIMEOUT_MS});
};

/** Evaluates to the focused element's text, flagged if it has no outline, or to null if the body has the focus. */
const FOCUS = `(() => {
	const element = document.activeElement;
	if (element === null || element === document.body) return null;
	return element.textContent + (getComputedStyle(element).outlineStyle === 'none' ? ' invisible' : '');
})()`;

/** Presses Tab until the focus leaves the page, and returns the elements visited. */
const listTabStops = async (page: Page): Promise<string[]> => {
	const stops: string[] = [];
	while (stops.length < 20) {
		await page.keyboard.press('Tab');
		const focused = await page.evaluate<string | null>(FOCUS);
		if (focused === null) break;
		stops.push(focused);
	}
	return stops;
};

soakTest(
	NEEDS,
	'the status page shows live state, fits 400 px, works by keyboard and loads nothing external',
	async t => {
		const cluster = await oneServer(t);
		const h1 = cluster.host(1);
		await using browser = await Chromium.start(h1.namespaces.enterNetwork);
		const url = `http://${h1.address}:8080/`;
		const {page, problems, requests} = await browser.open(url, 1280);
		t.is(await page.title(), 'h1: healthy · HekaFS');
		await waitForText(page, '#live', /^Live$/);
		t.deepEqual(await page.locator('#status dt').allInnerTexts(), ['Health', 'Quorum', 'Quota', 'Heals']);
		t.regex(await page.locator('#summary').innerText(), /1 of 1 server up, 1 needed.*none pending/s);
		t.regex(await page.locator('#details').innerText(), /\/etc\/hekafs, epoch 1/);
		t.regex(await page.locator('#nodes tbody').innerText(), /^h1 \(local\).*server\s+up\s+\d+\.\d+/s);
		t.deepEqual(await listTabStops(page), ['Status as JSON', 'Prometheus metrics']);

		const narrow = await browser.open(url, 400);
		const width = await narrow.page.evaluate<number>('document.documentElement.scrollWidth');
		t.true(width <= 400, `${width} px`);
		await narrow.page.close();

		// Changes appear without a reload, and without their paths.
		const counted = await page.locator('#activity li.changes').innerText();
		await h1.shell(`echo x > ${ROOT}/secret-name`);
		await waitForText(page, '#activity li.changes', new RegExp(`^(?!${counted}$)[1-9]`));
		t.false((await page.content()).includes('secret-name'));

		// Removes a marker through a manual mount, then restores it.
		await mountManually(t, h1);
		const {uuid} = (await fetchStatus(h1)).node;
		await h1.shell(`mv ${MANUAL_MOUNT}/.hekafs/markers/${uuid} /run/marker`);
		await waitForSentinel(h1, 'writable', false);
		let before = performance.now();
		await waitForText(page, '#health', 'refusing writes');
		t.log(`the verdict changes on the page ${(performance.now() - before).toFixed(0)} ms after the sentinel`);
		await waitForText(page, '#reasons', /marker-missing/);
		t.regex(await page.locator('#nodes tbody').innerText(), /marker missing/);
		t.is(await page.title(), 'h1: refusing writes · HekaFS');
		await h1.shell(`cat /run/marker > ${MANUAL_MOUNT}/.hekafs/markers/${uuid}`);
		await waitForSentinel(h1, 'healthy', true);
		before = performance.now();
		await waitForText(page, '#health', 'healthy');
		t.log(`and back ${(performance.now() - before).toFixed(0)} ms after the sentinel`);

		await waitForText(page, '#activity', /\d+ minutes? refusing, last at/);

		t.deepEqual(problems, []);
		t.deepEqual(new Set(requests), new Set([url, `${url}v1/events`]));

		// The page reports that hekafsd has stopped, and reconnects when it is back.
		const daemon = cluster.daemon(h1);
		daemon.signal('SIGTERM');
		await waitForText(page, '#live', /^Connection to hekafsd lost/);
		await waitFor(() => !daemon.running(), {what: 'hekafsd has exited'});
		await cluster.start(h1);
		await waitForText(page, '#live', /^Live$/);
	},
);
