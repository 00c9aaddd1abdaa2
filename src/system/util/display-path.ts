/** Escapes paths for terminals and logs. Pure. */
import {type BytePath, pathToBytes} from './byte-path.ts';
import {escapeByte, escapeControls} from './terminal-text.ts';

const utf8 = new TextDecoder('utf-8', {fatal: true});

/**
 * Escapes a path for display. In valid UTF-8, a backslash becomes `\\` and control characters become `\xNN`.
 * Otherwise, backslashes and all bytes except printable ASCII become `\xNN`.
 */
export const escapePath = (path: Uint8Array): string => {
	let text: string | undefined;
	try {
		text = utf8.decode(path);
	} catch {
		// Not UTF-8; escaped byte by byte below.
	}
	if (text === undefined)
		return [...path]
			.map(byte =>
				byte < 0x20 || byte > 0x7e || byte === 0x5c ? escapeByte(byte) : String.fromCharCode(byte),
			)
			.join('');
	return escapeControls(text.replaceAll('\\', '\\\\'));
};

/** Escapes a path like `escapePath`. The root is `.`. */
export const displayPath = (path: BytePath): string => escapePath(pathToBytes(path)) || '.';
