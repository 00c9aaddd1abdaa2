/** Replaces generated sections in a document. */

/**
 * Returns the document with the text between two marker comments replaced.
 * @throws Error if a marker is missing.
 */
export const replaceGeneratedSection = (
	document: string,
	begin: string,
	end: string,
	text: string,
): string => {
	const from = document.indexOf(begin);
	const to = document.indexOf(end, from);
	if (from < 0 || to < 0) throw new Error(`the document has no generated section that starts with ${begin}`);
	return `${document.slice(0, from)}${begin}\n\n${text}\n\n${document.slice(to)}`;
};
