/** Presents files and directories as the values of a template. */
import {isUtf8} from 'node:buffer';
import {posix} from 'node:path';
import {HekafsError} from '../../system/errors.ts';
import {type TemplateInput, type TemplateInputs} from './inputs.ts';

/** An item of a loop over a directory. */
interface NamedValue {
	readonly name: string;
	readonly value: TreeValue;
}

/** Has a property for each entry, which is read when it is used. */
class DirectoryValue implements Iterable<NamedValue> {
	readonly [name: string]: unknown;

	*[Symbol.iterator](): Generator<NamedValue> {
		for (const name of Object.keys(this).sort()) {
			const read = (): TreeValue => this[name] as TreeValue;
			yield {
				name,
				get value() {
					return read();
				},
			};
		}
	}
}

/** Undefined for a missing path. */
type TreeValue = string | DirectoryValue | undefined;

/** Returns a directory as the list of its entries, and any other value unchanged. */
export const listIfDirectory = (value: unknown): unknown =>
	value instanceof DirectoryValue ? [...value] : value;

/** Removes a byte order mark, and converts the line ends of other systems. @throws HekafsError HEKAFS_REJECTED */
export const decodeText = ({path, content}: TemplateInput & {kind: 'file'}): string => {
	if (!isUtf8(content) || content.includes(0))
		throw new HekafsError('HEKAFS_REJECTED', `${JSON.stringify(path)} is not text in UTF-8`);
	return new TextDecoder().decode(content).replaceAll(/\r\n?/g, '\n');
};

/** Hidden files and editors' backups, which no loop should include. */
const UNLISTED = /^\.|~$|^#.*#$/s;

/** Returns the value of a path. A file loses its final white space, which editors do not show. */
export const readValue = (inputs: TemplateInputs, path: string): TreeValue => {
	const input = inputs.find(path);
	if (input === undefined) return undefined;
	if (input.kind === 'file') return decodeText(input).trimEnd();
	const directory = new DirectoryValue();
	for (const name of input.names) {
		let value: TreeValue;
		Object.defineProperty(directory, name, {
			enumerable: !UNLISTED.test(name),
			get: () => (value ??= readValue(inputs, posix.join(input.path, name))),
		});
	}
	return directory;
};

/**
 * Parses JSON. A number that JavaScript would change, such as `1.10` or a long ID, becomes its text.
 * @throws HekafsError HEKAFS_REJECTED, which does not quote the text, since that may be private.
 */
export const parseJsonValue = (text: unknown): unknown => {
	const keepNumber = (_key: string, value: unknown, context?: {readonly source?: string}): unknown =>
		typeof value === 'number' && String(value) !== context?.source ? context?.source : value;
	if (typeof text !== 'string') throw new HekafsError('HEKAFS_REJECTED', 'parse_json needs a file');
	try {
		return JSON.parse(text, keepNumber);
	} catch (error) {
		if (!(error instanceof SyntaxError)) throw error;
		const line = /\(line (\d+) column \d+\)$/.exec(error.message)?.[1];
		throw new HekafsError(
			'HEKAFS_REJECTED',
			`the file is not valid JSON${line ? ` in its line ${line}` : ''}`,
		);
	}
};
