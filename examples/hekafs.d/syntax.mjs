/** Rejects JSON and INI files with syntax errors. */
export const paths = ['**/*.json', '**/*.ini'];

/** A section, `key = value` or `key: value`, a comment, or a blank line. */
const INI_LINE = /^\s*(?:[#;].*|\[[^\]\r\n]+\]\s*(?:[#;].*)?|[^\s=:#;[][^=:]*[=:].*)?$/;

const checkIni = text => {
	for (const [index, line] of text.split(/\r?\n/).entries())
		if (!INI_LINE.test(line)) throw new Error(`line ${index + 1} is not a section, KEY = VALUE or a comment`);
};

/** Whether no continuation can make a text valid JSON. */
const isBeyondRepair = text => {
	try {
		JSON.parse(text);
		return false;
	} catch ({message}) {
		return !message.startsWith('Unexpected end') && !message.includes(`at position ${text.length} (`);
	}
};

/** The message of JSON.parse can quote a password, and lacks the position then. So the line is found by bisection. */
const checkJson = text => {
	try {
		JSON.parse(text);
	} catch {
		const lines = text.split(/(?<=\n)/);
		let [valid, invalid] = [0, lines.length];
		while (invalid - valid > 1) {
			const middle = (valid + invalid) >> 1;
			if (isBeyondRepair(lines.slice(0, middle).join(''))) invalid = middle;
			else valid = middle;
		}
		throw new Error(`line ${invalid} is not valid JSON`);
	}
};

export default ({path, text}) => {
	if (path.endsWith('.json')) checkJson(text);
	else checkIni(text);
};
