/** A data model for manual pages, and its rendering as roff with the man(7) macros. */

export type Block =
	| {readonly kind: 'text'; readonly text: string}
	/** Preformatted lines: commands or file contents. */
	| {readonly kind: 'code'; readonly lines: readonly string[]}
	/** Terms with their explanations. */
	| {readonly kind: 'terms'; readonly terms: ReadonlyArray<readonly [term: string, text: string]>}
	| {readonly kind: 'heading'; readonly text: string};

export interface Page {
	readonly name: string;
	readonly section: 7 | 8;
	/** One line for apropos(1). */
	readonly summary: string;
	readonly sections: ReadonlyArray<readonly [title: string, blocks: readonly Block[]]>;
	/** `hfs_config(8)`. */
	readonly seeAlso: readonly string[];
}

/** Creates a paragraph. Text in backticks is set in bold. */
export const text = (value: string): Block => ({kind: 'text', text: value});
/** Creates a preformatted block. */
export const code = (...lines: readonly string[]): Block => ({kind: 'code', lines});
/** Creates a definition list from pairs of term and description. */
export const terms = (...list: ReadonlyArray<readonly [string, string]>): Block => ({
	kind: 'terms',
	terms: list,
});

/** Escapes text so that roff reads no requests in it and hyphens can be copied as ASCII. */
const escape = (value: string): string =>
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

const quote = (value: string): string => `"${escape(value).replaceAll('"', '\\(dq')}"`;

const renderBlock = (block: Block): string[] => {
	switch (block.kind) {
		case 'text':
			return ['.PP', renderInline(block.text)];
		case 'code':
			return ['.PP', '.RS 4', '.nf', ...block.lines.map(escape), '.fi', '.RE'];
		case 'terms':
			return block.terms.flatMap(([term, value]) => ['.TP', `\\fB${escape(term)}\\fR`, renderInline(value)]);
		case 'heading':
			return [`.SS ${quote(block.text)}`];
		default:
			return block satisfies never;
	}
};

/**
 * Renders a page as roff.
 * @param version Package version for the footer.
 */
export const toRoff = (page: Page, version: string): string =>
	[
		`.TH ${quote(page.name.toUpperCase())} ${page.section} "" ${quote(`HekaFS ${version}`)} "HekaFS"`,
		'.ad l',
		// Disable hyphenation, so that commands can be copied.
		'.nh',
		'.SH NAME',
		`${escape(page.name)} \\- ${renderInline(page.summary)}`,
		...page.sections.flatMap(([title, blocks]) => [`.SH ${quote(title)}`, ...blocks.flatMap(renderBlock)]),
		'.SH "SEE ALSO"',
		page.seeAlso.map(renderInline).join(', '),
		'',
	].join('\n');
