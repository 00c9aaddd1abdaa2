/** `hfs_config support-bundle`: writes a file that helps others to find a fault, without secrets. */
import {existsSync} from 'node:fs';
import {writeFile} from 'node:fs/promises';
import {hostname} from 'node:os';
import {resolve} from 'node:path';
import {gzipSync} from 'node:zlib';
import {EXIT, HekafsError} from '../errors.ts';
import {toJsonText} from '../http/answers.ts';
import {parsePath} from '../settings/config-values.ts';
import {type Bundle} from '../doctor/support-bundle.ts';
import {tar} from '../backup/tar.ts';
import {type AddCommand} from './context.ts';
import {examine} from './doctor.ts';

/** `20260102T030405Z`. */
const stamp = (time: Date): string => time.toISOString().replaceAll(/[-:]|\.\d+/g, '');

const contents = ({entries, leftOut}: Bundle): string =>
	[
		'Inside:',
		...entries.map(({name, text}) => `  ${name} (${Buffer.byteLength(text)} bytes)`),
		'Left out:',
		...leftOut.map(({what, why}) => `  ${what}: ${why}`),
		'',
	].join('\n');

/** Loaded only when needed: other commands must start quickly. */
const gathering = async () => ({
	...(await import('../doctor/support-bundle.ts')),
	...(await import('../doctor/observe.ts')),
	...(await import('../doctor/observe-daemon.ts')),
});

const refuse = (file: string): HekafsError =>
	new HekafsError('HEKAFS_REFUSED', `${file} exists already`, {remedy: 'Give another name.'});

const write = async (file: string, bytes: Buffer): Promise<void> => {
	try {
		await writeFile(file, bytes, {flag: 'wx', mode: 0o600, flush: true});
	} catch (error) {
		const code = (error as NodeJS.ErrnoException).code;
		if (code === 'EEXIST') throw refuse(file);
		throw new HekafsError(code === 'ENOSPC' ? 'HEKAFS_NO_SPACE' : 'HEKAFS_USAGE', `can't write ${file}`, {
			cause: error,
			remedy: 'Name a file in a directory that exists and has space.',
		});
	}
};

export const addSupportBundle: AddCommand = (program, context) => {
	program
		.command('support-bundle')
		.description(
			'write a file (mode 0600) with status, findings, settings, logs, versions, for somebody who helps: without secrets, files and names of the tree',
		)
		.argument(
			'[file]',
			'where to; refused if it exists (default: hekafs-support-NODE-TIME.tar.gz here)',
			parsePath,
		)
		.addHelpText(
			'after',
			'\nExample: then look into it before you send it\n  hfs_config support-bundle /root/hekafs-support.tar.gz\n  tar -tzf /root/hekafs-support.tar.gz',
		)
		.action(
			context.ends(async (given: string | undefined) => {
				const time = new Date();
				const directory = `hekafs-support-${hostname()}-${stamp(time)}`;
				const file = given ?? resolve(`${directory}.tar.gz`);
				// Checked again when the file is written; this only spares the waiting.
				if (existsSync(file)) throw refuse(file);
				const {json, seen} = await examine(context);
				const report = seen.report.kind === 'seen' ? seen.report.value : null;
				const {gather, seeSettings} = await gathering();
				const {config} = await seeSettings(context.run().directory);
				const bundle = await gather(
					{
						config,
						state: seen.state.kind === 'seen' ? seen.state.value : null,
						generation: report?.gate.generation ?? 0,
					},
					json,
					report,
				);
				const listed = contents(bundle);
				const entries = [...bundle.entries, {name: 'CONTENTS.txt', text: listed}].map(({name, text}) => ({
					name: `${directory}/${name}`,
					data: Buffer.from(text),
				}));
				const bytes = gzipSync(tar(entries, Math.floor(time.getTime() / 1000)));
				await write(file, bytes);
				const {entries: inside, leftOut} = bundle;
				context.terminal.out(
					context.json()
						? toJsonText({
								format: 1,
								file,
								bytes: bytes.length,
								inside: inside.map(({name, text}) => ({name, bytes: Buffer.byteLength(text)})),
								leftOut,
							})
						: `${listed}Written: ${file} (${bytes.length} bytes). Look into it before you send it.\n`,
				);
				return EXIT.ok;
			}),
		);
};
