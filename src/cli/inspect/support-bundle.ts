/** `hfs_config support-bundle`: writes an archive of diagnostic data with secrets removed. */
import {existsSync} from 'node:fs';
import {writeFile} from 'node:fs/promises';
import {hostname} from 'node:os';
import {resolve} from 'node:path';
import {gzipSync} from 'node:zlib';
import {EXIT, HekafsError} from '../../system/errors.ts';
import {parsePath} from '../../daemon/settings/config-values.ts';
import {type SupportBundle} from '../doctor/support-bundle.ts';
import {buildTar} from '../../store/backup/tar.ts';
import {hasErrorCode} from '../../system/posix/errno.ts';
import {type RegisterCommand, printResult} from '../context.ts';
import {runChecks} from './doctor.ts';

/** Formats a time as `20260102T030405Z`. */
const formatTimestamp = (time: Date): string => time.toISOString().replaceAll(/[-:]|\.\d+/g, '');

const formatContents = ({entries, leftOut}: SupportBundle): string =>
	[
		'Included:',
		...entries.map(({name, text}) => `  ${name} (${Buffer.byteLength(text)} bytes)`),
		'Excluded:',
		...leftOut.map(({what, why}) => `  ${what}: ${why}`),
		'',
	].join('\n');

const fileExistsError = (file: string): HekafsError =>
	new HekafsError('HEKAFS_REFUSED', `${file} already exists`, {remedy: 'Choose another file name.'});

const writeBundle = async (file: string, bytes: Buffer): Promise<void> => {
	try {
		await writeFile(file, bytes, {flag: 'wx', mode: 0o600, flush: true});
	} catch (error) {
		if (hasErrorCode(error, 'EEXIST')) throw fileExistsError(file);
		const code = hasErrorCode(error, 'ENOSPC') ? 'HEKAFS_NO_SPACE' : 'HEKAFS_USAGE';
		throw new HekafsError(code, `cannot write ${file}`, {
			cause: error,
			remedy: 'Choose a file in an existing directory with enough free space.',
		});
	}
};

/** Registers the `support-bundle` command. */
export const addSupportBundle: RegisterCommand = (program, context) => {
	program
		.command('support-bundle')
		.description('collect diagnostic data for a bug report')
		.argument(
			'[file]',
			'output file, which must not exist (default: ./hekafs-support-NODE-TIME.tar.gz)',
			parsePath,
		)
		.addHelpText(
			'after',
			'\nThe bundle (mode 0600) contains status, findings, settings, logs and versions.\nSecrets and the names and contents of stored files are excluded.\nReview it before you send it.\n\nExample: create a bundle and list its contents\n  hfs_config support-bundle /root/hekafs-support.tar.gz\n  tar -tzf /root/hekafs-support.tar.gz',
		)
		.action(
			context.wrapAction(async (fileArgument: string | undefined) => {
				const time = new Date();
				const directory = `hekafs-support-${hostname()}-${formatTimestamp(time)}`;
				const file = fileArgument ?? resolve(`${directory}.tar.gz`);
				// Fail before the slow checks. The exclusive create below closes the race.
				if (existsSync(file)) throw fileExistsError(file);
				const result = await runChecks(context);
				// Imported lazily, because other commands must start quickly.
				const {collectBundle} = await import('../doctor/support-bundle.ts');
				const bundle = await collectBundle(result, context.socketPath());
				const listing = formatContents(bundle);
				const entries = [...bundle.entries, {name: 'CONTENTS.txt', text: listing}].map(({name, text}) => ({
					name: `${directory}/${name}`,
					data: Buffer.from(text),
				}));
				const bytes = gzipSync(buildTar(entries, Math.floor(time.getTime() / 1000)));
				await writeBundle(file, bytes);
				const inside = bundle.entries.map(({name, text}) => ({name, bytes: Buffer.byteLength(text)}));
				printResult(
					context,
					{format: 1, file, bytes: bytes.length, inside, leftOut: bundle.leftOut},
					`${listing}Wrote ${file} (${bytes.length} bytes). Review it before you send it.\n`,
				);
				return EXIT.ok;
			}),
		);
};
