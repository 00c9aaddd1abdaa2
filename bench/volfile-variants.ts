/** Edits volfile text, to measure the effect of a translator or an option. */

/** A translator to insert directly below the topmost one (`debug/io-stats`). */
type TranslatorSpec = readonly [name: string, type: string, options?: Readonly<Record<string, string>>];

/**
 * Inserts translators directly below a volfile's `debug/io-stats`, where requests enter.
 * @param added Ordered from the bottom up.
 */
export const addTranslators = (volfile: string, added: readonly TranslatorSpec[]): string => {
	const stats = /volume \S+\n {4}type debug\/io-stats\n {4}subvolumes (\S+)\nend-volume/.exec(volfile);
	if (stats === null) throw new Error('no debug/io-stats in the volfile');
	let subvolume = stats[1]!;
	const texts = added.map(([name, type, options = {}]) => {
		const lines = Object.entries(options).map(([key, value]) => `    option ${key} ${value}\n`);
		const text = `volume ${name}\n    type ${type}\n${lines.join('')}    subvolumes ${subvolume}\nend-volume\n\n`;
		subvolume = name;
		return text;
	});
	const moved = stats[0].replace(`subvolumes ${stats[1]!}`, `subvolumes ${subvolume}`);
	return (
		volfile.slice(0, stats.index) + texts.join('') + moved + volfile.slice(stats.index + stats[0].length)
	);
};

/** Adds options to every translator of a type. */
export const addOptions = (
	volfile: string,
	type: string,
	options: Readonly<Record<string, string>>,
): string => {
	const lines = Object.entries(options).map(([key, value]) => `    option ${key} ${value}\n`);
	return volfile.replaceAll(`    type ${type}\n`, `    type ${type}\n${lines.join('')}`);
};

/**
 * Reorders the lowest translators of a volfile that has no branches.
 * @param names The translators to reorder, from the bottom up.
 */
export const stackTranslators = (volfile: string, names: readonly string[]): string => {
	const blocks = new Map(
		[...volfile.matchAll(/volume (\S+)\n[^]*?end-volume\n/g)].map(([text, name]) => [name!, text]),
	);
	const order = [...names, ...[...blocks.keys()].filter(name => !names.includes(name))];
	return order
		.map((name, i) => {
			const text = blocks.get(name);
			if (text === undefined) throw new Error(`no volume ${name} in the volfile`);
			const body = text.replace(/ *subvolumes .*\n/, '');
			return i === 0 ? body : body.replace('end-volume', `    subvolumes ${order[i - 1]!}\nend-volume`);
		})
		.join('\n');
};
