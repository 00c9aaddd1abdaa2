/** Rejects JSON and INI files with syntax errors. */
export const paths = ['**/*.json', '**/*.ini'];

/** A section, `key = value` or `key: value`, a comment, or a blank line. */
const INI_LINE = /^\s*(?:[#;].*|\[[^\]\r\n]+\]\s*(?:[#;].*)?|[^\s=:#;[][^=:]*[=:].*)?$/;

const checkIni = text => {
	for (const [index, line] of text.split(/\r?\n/).entries())
		if (!INI_LINE.test(line)) throw new Error(`line ${index + 1} is not a section, KEY = VALUE or a comment`);
};

export default ({path, text}) => {
	if (path.endsWith('.json')) JSON.parse(text);
	else checkIni(text);
};
