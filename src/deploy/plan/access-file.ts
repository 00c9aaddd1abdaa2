/** The syntax of `.hekafs-access`, which declares owners and modes (docs/reference/DEPLOYMENTS.md). Pure. */
import {type BytePath, pathToBytes} from '../../system/util/byte-path.ts';
import {splitLines} from '../../system/util/settings.ts';
import {type DeclaredAccount} from './owners.ts';

export const ACCESS_FILE = '.hekafs-access';

/** One line. A field is undefined if the line does not declare it. */
export interface AccessLine {
	/** As written, without quotes. */
	readonly patterns: readonly string[];
	readonly mode: number | undefined;
	readonly user: string | undefined;
	readonly group: string | undefined;
}

/** A field in quotes, or one without white space other than after a backslash. Either may end with a list's comma. */
const FIELD = /(["'])(.*?)\1(,?)(?=\s|$)|(?:\\.|\S)+/gs;
const SYNTAX = 'expected PATTERN MODE [USER [GROUP]]';

const parseLine = (line: string): AccessLine | string => {
	// UTF-16 has NULs, and the decoder has replaced the bytes of other encodings.
	if (/[\0\uFFFD]/.test(line)) return 'the text is not UTF-8';
	const all = [...line.matchAll(FIELD)];
	const comment = all.findIndex(([field]) => field.startsWith('#'));
	const fields = comment < 0 ? all : all.slice(0, comment);
	const isList = (index: number): boolean =>
		fields[index]![0].endsWith(',') && !/^(-|\d+)$/.test(fields[index + 1]?.[0] ?? '-');
	const count = fields.findIndex((_, index) => !isList(index)) + 1;
	const texts = fields.map(
		([field, , quoted], index) => quoted ?? (index < count - 1 ? field.slice(0, -1) : field),
	);
	const [mode, ...owners] = texts.slice(count);
	// As for chown(1).
	const [user = '-', group = '-', ...rest] = owners.length === 1 ? owners[0]!.split(':') : owners;
	if (mode === undefined || rest.length > 0 || group === '') return SYNTAX;
	if (!/^(-|0?[0-7]{3})$/.test(mode))
		return `the mode is not - or an octal number from 000 to 0777, but ${JSON.stringify(mode)}`;
	return {
		patterns: texts.slice(0, count),
		mode: mode === '-' ? undefined : Number.parseInt(mode, 8),
		user: user === '-' || user === '' ? undefined : user,
		group: group === '-' ? undefined : group,
	};
};

/** Returns each line that is no comment, or why it is invalid, by its number. */
export const parseAccessFile = (text: string): ReadonlyMap<number, AccessLine | string> =>
	new Map(
		splitLines(text).flatMap((line, index) =>
			/^\s*(#|$)/.test(line) ? [] : [[index + 1, parseLine(line)] as const],
		),
	);

/** Returns the user and the group of a line, unless they are numbers. */
export const listNamedOwners = ({user, group}: AccessLine): Array<Omit<DeclaredAccount, 'id'>> =>
	(
		[
			['passwd', user],
			['group', group],
		] as const
	).flatMap(([database, name]) => (name === undefined || /^\d+$/.test(name) ? [] : [{database, name}]));

/** Returns the line that declares the mode of one file, for the rules of a directory above it. */
export const formatAccessLine = (directory: BytePath, path: BytePath, mode: string): string => {
	const relative = pathToBytes(path).toString('utf8', directory === '' ? 0 : directory.length + 1);
	// A wildcard stands for each character that has a meaning in a line, or that a terminal would not show.
	return `/${relative.replaceAll(/[^\p{L}\p{M}\p{N}/._@%+=~-]/gu, each => '?'.repeat(each.length))} ${mode}`;
};
