/**
 * A plugin's name is its file name as printable text, so that logs, reports and metrics can quote it as it is. Control
 * characters become `\xNN`.
 */
import {join} from 'node:path';
import {escapeControls} from '../../system/util/terminal-text.ts';

/** Returns the name of the plugin in a file. A literal `\x` is escaped too, so that no two files get one name. */
export const toPluginName = (fileName: string): string =>
	escapeControls(fileName.replaceAll('\\x', String.raw`\x5cx`));

/** Returns the path of the file that has a name from `toPluginName`. */
export const toPluginPath = (directory: string, name: string): string =>
	join(
		directory,
		name.replaceAll(/(?:\\x[\da-f]{2})+/g, text => Buffer.from(text.replaceAll('\\x', ''), 'hex').toString()),
	);
