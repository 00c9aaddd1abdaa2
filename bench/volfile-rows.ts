/** Benchmark rows that differ in one translator or volfile option, to measure its effect. */
import {mkdir} from 'node:fs/promises';
import {join} from 'node:path';
import {BenchServers, FIRST_PORT} from './servers.ts';
import {createDirectoryRow} from './local-rows.ts';
import {Rows} from './row.ts';
import {addOptions, addTranslators, stackTranslators} from './volfile-variants.ts';

type Change = (volfile: string) => string;

const unchanged: Change = text => text;
const afr =
	(options: Readonly<Record<string, string>>): Change =>
	text =>
		addOptions(text, 'cluster/replicate', options);

/** Variants of the client volfile, all over the same bricks. */
const CLIENTS: Readonly<Record<string, Change>> = {
	baseline: unchanged,
	'post-op-delay-secs 0': afr({'post-op-delay-secs': '0'}),
	'eager-lock on': text => text.replace('eager-lock off', 'eager-lock on'),
	'ensure-durability off': afr({'ensure-durability': 'off'}),
	'write-behind': text => addTranslators(text, [['write-behind', 'performance/write-behind']]),
	'client: io-threads': text => addTranslators(text, [['io-threads', 'performance/io-threads']]),
	'client: event-threads 2': text => addOptions(text, 'protocol/client', {'event-threads': '2'}),
};

/** Removes a translator and connects its parent to its subvolume. */
const removeTranslator = (volfile: string, name: string): string => {
	const [block, subvolume] =
		new RegExp(`volume ${name}\\n[^]*?subvolumes (\\S+)\\nend-volume\\n\\n?`).exec(volfile) ?? [];
	if (block === undefined) throw new Error(`no volume ${name} in the volfile`);
	return volfile.replace(block, '').replace(`subvolumes ${name}\n`, `subvolumes ${subvolume!}\n`);
};

/** Bricks that can lose acknowledged writes in a power cut, as with the GlusterFS defaults (ADR-0069). */
const NOT_DURABLE = 'bricks: not durable';

/** HekaFS cannot run like this; the row shows what TLS costs. */
const CLEAR_TEXT = 'without TLS';
const withoutTls: Change = text => text.replaceAll(/^.*transport\.socket\.ssl-.*\n/gm, '');

/** Variants of the brick volfile. Each gets its own bricks. */
const BRICKS: Readonly<Record<string, Change>> = {
	[NOT_DURABLE]: text => removeTranslator(text, 'durable'),
	[CLEAR_TEXT]: withoutTls,
	'bricks: no io-threads': text => removeTranslator(text, 'iot'),
	"bricks: GlusterFS' own order": text =>
		stackTranslators(text, ['posix', 'durable', 'acl', 'locks', 'iot', 'index', 'sdfs']),
	'bricks: event-threads 2': text => addOptions(text, 'protocol/server', {'event-threads': '2'}),
};

/**
 * Starts a mount for each variant.
 * @param only The names of the rows to start. Default: all.
 * @throws Error if a prerequisite is missing.
 */
export const startVolfileRows = async (only?: readonly string[]): Promise<Rows> => {
	const select = (changes: typeof CLIENTS) =>
		Object.entries(changes).filter(([name]) => only?.includes(name) ?? true);
	const rows = new Rows();
	let mounts = 0;
	const add = async (servers: BenchServers, name: string, change: Change): Promise<void> => {
		const mount = await servers.mount(`m${++mounts}`, change);
		const directory = join(mount.directory, `d${mounts}`);
		await mkdir(directory);
		rows.add(createDirectoryRow(name, directory, [mount.pid]));
	};
	try {
		const servers = await BenchServers.start();
		rows.addDependency(servers);
		for (const [name, change] of select(CLIENTS)) await add(servers, name, change);
		let firstPort = FIRST_PORT;
		for (const [name, change] of select(BRICKS)) {
			firstPort += 10;
			const variantServers = await BenchServers.start({change, firstPort, synchronous: name !== NOT_DURABLE});
			rows.addDependency(variantServers);
			await add(variantServers, name, name === CLEAR_TEXT ? withoutTls : unchanged);
		}
		return rows;
	} catch (error) {
		await rows[Symbol.asyncDispose]();
		throw error;
	}
};
