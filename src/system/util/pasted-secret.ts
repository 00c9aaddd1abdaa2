/**
 * Removes what editors, mail and environment files add to a token or credential: white space, a byte order mark and
 * enclosing quotes.
 */
export const unwrapSecret = (pasted: string): string =>
	pasted.replaceAll(/\s/g, '').replace(/^(["'])(.*)\1$/, '$2');
