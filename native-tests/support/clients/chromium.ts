/** Runs the machine's Chromium in headless mode with a temporary profile. */
import {mkdtempSync, rmSync, writeFileSync} from 'node:fs';
import {tmpdir} from 'node:os';
import path from 'node:path';
import {chromium, type BrowserContext, type Page} from 'playwright-core';
import {DEFAULT_TIMEOUT_MS} from '../wait-for.ts';

const CHROMIUM = '/usr/bin/chromium';

/** Disables background network traffic and helper processes that would outlive the browser. */
const FLAGS = [
	'--no-sandbox',
	'--disable-gpu',
	'--disable-quic',
	'--no-first-run',
	'--disable-background-networking',
	'--disable-component-update',
	'--disable-sync',
	'--disable-crash-reporter',
];

/** An open page, with the errors and request URLs recorded since it was opened. */
export interface MonitoredPage {
	readonly page: Page;
	/** Console errors and warnings, and uncaught exceptions. */
	readonly problems: readonly string[];
	readonly requests: readonly string[];
}

/** A running browser. Disposal closes it and deletes its profile. */
export class Chromium implements AsyncDisposable {
	readonly #directory: string;
	readonly #context: BrowserContext;

	private constructor(directory: string, context: BrowserContext) {
		this.#directory = directory;
		this.#context = context;
	}

	/**
	 * Launches the browser.
	 * @param enter Command prefix that enters a network namespace, such as `nsenter -t PID -n --`. Empty for the current
	 *   one.
	 */
	static async start(enter: readonly string[] = []): Promise<Chromium> {
		const directory = mkdtempSync(path.join(tmpdir(), 'chromium-'));
		const launcher = path.join(directory, 'start');
		writeFileSync(launcher, `#!/bin/sh\nexec ${[...enter, CHROMIUM].join(' ')} "$@"\n`, {mode: 0o700});
		try {
			const context = await chromium.launchPersistentContext(path.join(directory, 'profile'), {
				executablePath: launcher,
				args: FLAGS,
				// Chromium does not always remove its temporary files.
				env: {
					...process.env,
					HOME: directory,
					TMPDIR: directory,
					XDG_CONFIG_HOME: directory,
					XDG_CACHE_HOME: directory,
				},
				timeout: DEFAULT_TIMEOUT_MS,
			});
			return new Chromium(directory, context);
		} catch (error) {
			rmSync(directory, {recursive: true, force: true});
			throw error;
		}
	}

	/** Loads a URL in a new page. The viewport size is in CSS pixels. */
	async open(url: string, width: number, height = 800): Promise<MonitoredPage> {
		const page = await this.#context.newPage();
		const problems: string[] = [];
		const requests: string[] = [];
		page.on('console', message => {
			if (['error', 'warning'].includes(message.type())) problems.push(message.text());
		});
		page.on('pageerror', error => problems.push(String(error)));
		page.on('request', request => requests.push(request.url()));
		await page.setViewportSize({width, height});
		await page.goto(url, {waitUntil: 'load', timeout: DEFAULT_TIMEOUT_MS});
		return {page, problems, requests};
	}

	async [Symbol.asyncDispose](): Promise<void> {
		await this.#context.close();
		rmSync(this.#directory, {recursive: true, force: true, maxRetries: 5});
	}
}
