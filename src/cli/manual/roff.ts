/** Renders the generated parts of the manual pages as roff with the man(7) macros. */

/** Escapes text so that roff reads no requests in it and hyphens can be copied as ASCII. */
export const escape = (value: string): string =>
	value
		.replaceAll('\\', '\\e')
		.replaceAll('-', '\\-')
		.replaceAll('~', '\\(ti')
		.replaceAll('^', '\\(ha')
		.replaceAll("'", '\\(aq')
		.replaceAll('·', '\\(bu')
		.replaceAll('…', '...')
		.replaceAll(/^([.'])/gm, '\\&$1');

/** Text in backticks becomes bold. */
const renderInline = (value: string): string =>
	escape(value.replaceAll(/\s+/g, ' ').trim()).replaceAll(/`([^`]*)`/g, '\\fB$1\\fR');

/** Renders a paragraph. Text in backticks is set in bold. */
export const text = (value: string): string => `.PP\n${renderInline(value)}`;
/** Renders preformatted lines. */
export const code = (...lines: readonly string[]): string =>
	['.PP', '.RS 4', '.nf', ...lines.map(escape), '.fi', '.RE'].join('\n');
/** Renders one entry of a definition list. */
export const term = (name: string, description: string): string =>
	`.TP\n\\fB${escape(name)}\\fR\n${renderInline(description)}`;
