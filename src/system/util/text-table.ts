/** Aligns columns and wraps text for terminals. */

/**
 * Returns the width of a text in terminal columns. Combining marks take none; East Asian wide characters and emoji
 * take two.
 */
export const textWidth = (text: string): number => {
	let width = 0;
	for (const character of text.replaceAll(/\p{M}/gu, ''))
		width +=
			/[\p{Script=Han}\p{Script=Hangul}\p{Script=Hiragana}\p{Script=Katakana}\p{Emoji_Presentation}]/u.test(
				character,
			)
				? 2
				: 1;
	return width;
};

export interface Cell {
	readonly text: string;
	/** Adds colour. Applied after the width is measured. */
	readonly paint?: (text: string) => string;
}

/** Aligns rows into lines, with two spaces between columns and no trailing spaces. */
export const renderRows = (table: ReadonlyArray<ReadonlyArray<Cell | string>>): string[] => {
	const rows = table.map(row => row.map((cell): Cell => (typeof cell === 'string' ? {text: cell} : cell)));
	const widths: number[] = [];
	for (const row of rows)
		row.forEach((cell, i) => (widths[i] = Math.max(widths[i] ?? 0, textWidth(cell.text))));
	return rows.map(row => {
		const last = row.findLastIndex(cell => cell.text !== '');
		return row
			.slice(0, last + 1)
			.map(
				({text, paint}, i) =>
					(paint?.(text) ?? text) + (i === last ? '' : ' '.repeat(widths[i]! - textWidth(text))),
			)
			.join('  ');
	});
};

/**
 * Wraps text at spaces, without splitting long words. The first line is prefixed with `first`, the others with
 * `indent`.
 */
export const wrap = (text: string, width: number, indent: string, first = indent): string[] => {
	const lines: string[] = [];
	let line = '';
	for (const word of text.split(/\s+/).filter(w => w !== '')) {
		const longer = line === '' ? word : `${line} ${word}`;
		if (line !== '' && textWidth(indent) + textWidth(longer) > width) {
			lines.push(line);
			line = word;
		} else line = longer;
	}
	if (line !== '') lines.push(line);
	return lines.map((l, i) => (i === 0 ? first : indent) + l);
};
