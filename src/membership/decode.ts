/** Decodes untrusted bytes into a validated value: size limit, UTF-8, JSON, schema. Never throws on bad input. */
import {type z} from 'zod';

export type Decoded<T> =
	| {readonly ok: true; readonly value: T}
	| {readonly ok: false; readonly problem: string};

const utf8 = new TextDecoder('utf-8', {fatal: true});
/** How many schema errors are quoted. */
const MAX_ISSUES = 3;
/** Maximum length of each quoted error, which may contain untrusted text. */
const MAX_ISSUE_LENGTH = 200;

/** Makes untrusted text safe for terminals and logs: replaces control characters with spaces, and truncates. */
export const sanitizeText = (text: string, maxLength: number): string =>
	// oxlint-disable-next-line no-control-regex -- control characters are what must not reach a terminal
	text.replaceAll(/[\u0000-\u001F\u007F-\u009F\u2028\u2029]/g, ' ').slice(0, maxLength);

const formatIssues = (error: z.ZodError): string =>
	error.issues
		.slice(0, MAX_ISSUES)
		.map(issue =>
			sanitizeText(
				[issue.path.map(String).join('.'), issue.message].filter(Boolean).join(': '),
				MAX_ISSUE_LENGTH,
			),
		)
		.join('; ');

/** As `decodeJson`, for JSON that is already parsed. */
export const decodeValue = <T>(value: unknown, schema: z.ZodType<T>): Decoded<T> => {
	const result = schema.safeParse(value);
	return result.success ? {ok: true, value: result.data} : {ok: false, problem: formatIssues(result.error)};
};

/**
 * Parses UTF-8 JSON that must match `schema`.
 * @param maxBytes Longer input is rejected without being parsed.
 * @returns The value, or a `problem` that can be appended to an error message.
 */
export const decodeJson = <T>(bytes: Uint8Array, schema: z.ZodType<T>, maxBytes: number): Decoded<T> => {
	if (bytes.length === 0) return {ok: false, problem: 'the content is empty'};
	if (bytes.length > maxBytes) return {ok: false, problem: `the content exceeds ${maxBytes} bytes`};
	let value: unknown;
	try {
		value = JSON.parse(utf8.decode(bytes));
	} catch (error) {
		const why = error instanceof TypeError ? 'the content is not UTF-8 text' : 'the content is not JSON';
		return {ok: false, problem: why};
	}
	return decodeValue(value, schema);
};

/** Serializes a human-readable JSON file: one property per line, in the caller's order, with a final newline. */
export const encodeJson = (value: unknown): string => `${JSON.stringify(value, null, '\t')}\n`;
