/** Benchmark rows that differ in one translator or volfile option, to measure its effect. */
import {mkdir} from 'node:fs/promises';
import {join} from 'node:path';
import {BARE, BenchServers, FIRST_PORT} from './gluster-rows.ts';
import {plainDirectory} from './local-rows.ts';
import {Rows} from './row.ts';
import {addOptions, addTranslators, stackTranslators} from './volfile-variants.ts';

type Change = (volfile: string) => string;

const asItIs: Change = text => text;
const afr =
	(options: Readonly<Record<string, string>>): Change =>
	text =>
		addOptions(text, 'cluster/replicate', options);

/** Variants of the client volfile, all over the same bricks. */
const CLIENTS: Readonly<Record<string, Change>> = {
	baseline: asItIs,
	'post-op-delay-secs 0': afr({'post-op-delay-secs': '0'}),
	'eager-lock on': text => text.replace('eager-lock off', 'eager-lock on'),
	'ensure-durability off': afr({'ensure-durability': 'off'}),
	'write-behind': text => addTranslators(text, [['write-behind', 'performance/write-behind']]),
	'client: io-threads': text => addTranslators(text, [['io-threads', 'performance/io-threads']]),
	'client: event-threads 2': text => addOptions(text, 'protocol/client', {'event-threads': '2'}),
};

/** Removes a translator and connects its parent to its subvolume. */
const without = (volfile: string, name: string): string => {
	const [whole, below] =
		new RegExp(`volume ${name}\\n[^]*?subvolumes (\\S+)\\nend-volume\\n\\n?`).exec(volfile) ?? [];
	if (whole === undefined) throw new Error(`no volume ${name} in the volfile`);
	return volfile.replace(whole, '').replace(`subvolumes ${name}\n`, `subvolumes ${below!}\n`);
};

/** Bricks that can lose acknowledged writes in a power cut, as with the GlusterFS defaults (ADR-0069). */
const FORGETFUL = 'bricks: not durable';

/** HekaFS cannot run like this; the row shows what TLS costs. */
const CLEAR_TEXT = 'without TLS';
const withoutTls: Change = text => text.replaceAll(/^.*transport\.socket\.ssl-.*\n/gm, '');

/** Variants of the brick volfile. Each gets its own bricks. */
const BRICKS: Readonly<Record<string, Change>> = {
	[FORGETFUL]: text => without(text, 'durable'),
	[CLEAR_TEXT]: withoutTls,
	'bricks: no io-threads': text => without(text, 'iot'),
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
	const wanted = (changes: typeof CLIENTS) =>
		Object.entries(changes).filter(([name]) => only?.includes(name) ?? true);
	const rows = new Rows();
	let mounts = 0;
	const add = async (servers: BenchServers, name: string, change: Change): Promise<void> => {
		const mount = await servers.mount(`m${++mounts}`, change, BARE);
		const directory = join(mount.directory, `d${mounts}`);
		await mkdir(directory);
		rows.add(plainDirectory(name, directory, [mount.pid]));
	};
	try {
		const servers = await BenchServers.start();
		rows.standOn(servers);
		for (const [name, change] of wanted(CLIENTS)) await add(servers, name, change);
		let firstPort = FIRST_PORT;
		for (const [name, change] of wanted(BRICKS)) {
			firstPort += 10;
			const own = await BenchServers.start({change, firstPort, synchronous: name !== FORGETFUL});
			rows.standOn(own);
			await add(own, name, name === CLEAR_TEXT ? withoutTls : asItIs);
		}
		return rows;
	} catch (error) {
		await rows[Symbol.asyncDispose]();
		throw error;
	}
};
