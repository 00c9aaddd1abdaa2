/** A directory of validators and hooks for a test's daemon. */
import {chmodSync, mkdirSync, rmSync, writeFileSync} from 'node:fs';
import path from 'node:path';
import {type LocalDaemon, type DaemonProcess} from './local-daemon.ts';
import {waitFor} from '../wait-for.ts';

export class PluginFolder {
	readonly directory: string;

	constructor(daemon: Pick<LocalDaemon, 'directory'>) {
		this.directory = path.join(daemon.directory, 'hekafs.d');
		mkdirSync(this.directory, {mode: 0o755});
	}

	get flags(): Readonly<Record<string, string>> {
		// On a busy machine, a correct validator can exceed the default of 1 s.
		return {'--plugins': this.directory, '--validator-timeout': '5'};
	}

	/**
	 * Writes a JavaScript validator.
	 * @param patterns Globs of the paths that it validates.
	 * @param body Body of an async function with the parameter `file`.
	 * @param head Code at the top of the module, such as imports.
	 */
	validator(name: string, patterns: readonly string[], body: string, head = ''): void {
		const text = `${head}\nexport const paths = ${JSON.stringify(patterns)};\nexport default async file => {\n${body}\n};\n`;
		this.file(name, text);
	}

	/** Writes a plugin file, creating its parent directories. */
	file(name: string, text: string, mode = 0o644): void {
		const file = path.join(this.directory, name);
		mkdirSync(path.dirname(file), {recursive: true});
		writeFileSync(file, text, {mode});
		chmodSync(file, mode);
	}

	remove(name: string): void {
		rmSync(path.join(this.directory, name));
	}
}

/** Waits until the daemon's output contains the text or matches the pattern. */
export const waitForLog = async (daemonProcess: DaemonProcess, text: string | RegExp): Promise<void> => {
	await waitFor(
		() =>
			typeof text === 'string' ? daemonProcess.output().includes(text) : text.test(daemonProcess.output()),
		{what: `hekafsd logs ${String(text)}; output: ${daemonProcess.output()}`},
	);
};
