/** Whom bricks admit, when members come and go and names don't always resolve. */
import {mkdtempSync, readFileSync, rmSync, writeFileSync} from 'node:fs';
import {tmpdir} from 'node:os';
import {join} from 'node:path';
import test from 'ava';
import {Admission, NamedAddresses} from '../../../src/heal/admission.ts';
import {type ServerSet} from '../../../src/membership/server-set.ts';
import {setOf, uuidOf} from '../../support/sets.ts';

const SET = setOf(1, [1, 2]);
const SERVERS = ['10.0.0.1', '10.0.0.2', '127.0.0.1'];
const ALL = [...SERVERS.slice(0, 2), '10.0.0.3', '127.0.0.1'];

const admitting = (self: number, file?: string) => {
	const names = new Map([1, 2, 3].map(n => [`h${n}`, `10.0.0.${n}`]));
	const world = {
		members: ['h1', 'h2', 'h3'] as readonly string[] | undefined,
		nowMs: 0,
		names,
		asked: 0,
		/** Whether the name server does not answer at all. */
		silent: false,
	};
	const admission = new Admission({
		self: uuidOf(self),
		members: () => world.members,
		resolve: async name => {
			world.asked++;
			return world.silent
				? new Promise(() => undefined)
				: Promise.resolve([world.names.get(name) ?? []].flat());
		},
		nowMs: () => world.nowMs,
		...(file !== undefined && {file}),
	});
	/** Whom the brick ought to admit once the names are looked up in the background. */
	const next = async (set = SET): Promise<readonly string[]> => {
		await admission.now(set);
		await new Promise(setImmediate);
		return admission.now(set);
	};
	return {world, admission, next};
};

test('a member that left is shut out, one server after the other', async t => {
	const [first, second] = [admitting(1), admitting(2)];
	for (const {admission, world} of [first, second]) {
		t.deepEqual(await admission.start(SET), ALL);
		world.members = ['h1', 'h2'];
		world.nowMs = 1;
	}
	await first.next();
	first.world.nowMs = 2;
	t.deepEqual(await first.admission.now(SET), SERVERS);
	t.deepEqual(await second.next(), ALL);
	second.world.nowMs = 9000;
	t.deepEqual(await second.admission.now(SET), SERVERS);
});

const S = 1000;

/** Servers that restart their bricks when these are to admit others. */
const restarting = (...numbers: readonly number[]) => {
	const nodes = numbers.map(number => ({...admitting(number), running: ''}));
	for (const {world} of nodes) world.names.set('h4', '10.0.0.4').set('h5', '10.0.0.5');
	/** @returns the places of the servers that restart their bricks then */
	return async (nowMs: number, set: ServerSet, members: readonly string[]): Promise<readonly number[]> => {
		const restarted: number[] = [];
		for (const [place, node] of nodes.slice(0, set.servers.length).entries()) {
			node.world.members = members;
			node.world.nowMs = nowMs;
			const wanted = (await node.next(set)).join();
			node.world.nowMs++;
			if (wanted === node.running) continue;
			restarted.push(place);
			node.running = (await node.admission.start(set)).join();
		}
		return restarted;
	};
};

test('who comes while the servers restart their bricks waits for the next round of those that had their turn', async t => {
	const at = restarting(1, 2);
	t.deepEqual(await at(0, SET, []), [0, 1], 'the first start');
	t.deepEqual(await at(100 * S, SET, ['h4']), [0]);
	t.deepEqual(await at(107 * S, SET, ['h4', 'h5']), []);
	t.deepEqual(await at(108 * S, SET, ['h4', 'h5']), [1]);
	t.deepEqual(await at(115 * S, SET, ['h4', 'h5']), [], 'the other one may be away still');
	t.deepEqual(await at(116 * S, SET, ['h4', 'h5']), [0]);
});

test('no two bricks restart at once when a server joins, or a member goes again, between two changes', async t => {
	const larger = setOf(2, [1, 2, 3]);
	const joined = restarting(1, 2, 3);
	await joined(0, SET, []);
	t.deepEqual(await joined(100 * S, SET, ['h4']), [0]);
	t.deepEqual(await joined(110 * S, larger, ['h4']), [0, 1, 2], 'all start under the name of the new set');
	const gone = restarting(1, 2, 3);
	await gone(0, larger, []);
	t.deepEqual(await gone(100 * S, larger, ['h4']), [0]);
	await gone(105 * S, larger, []);
	for (const at of [joined, gone]) {
		const restarts: Array<{readonly place: number; readonly s: number}> = [];
		for (let s = 117; s < 170; s++)
			for (const place of await at(s * S, larger, ['h4', 'h5'])) restarts.push({place, s});
		t.deepEqual(restarts.map(({place}) => place).toSorted(), [0, 1, 2]);
		for (const [i, {s}] of restarts.entries())
			t.true(i === 0 || s - restarts[i - 1]!.s >= 8, JSON.stringify(restarts));
	}
});

test('nobody is shut out because a name does not resolve, or glusterd does not answer', async t => {
	const {admission, world, next} = admitting(1);
	await admission.start(SET);
	world.names.clear();
	world.members = undefined;
	await next();
	world.nowMs = 60_000;
	t.deepEqual(await next(), ALL);
	world.members = ['h1', 'h2', 'h3'];
	t.deepEqual(await next(), ALL);
});

test('who comes is admitted; a brick of another epoch admits whom it ought to at once', async t => {
	const {admission, world, next} = admitting(1);
	world.members = [];
	t.deepEqual(await admission.start(SET), SERVERS);
	world.members = ['h3'];
	t.deepEqual(await next(setOf(2, [1, 2])), ALL);
	await admission.now(SET);
	world.nowMs = 1;
	t.deepEqual(await admission.now(SET), ALL);
});

test('names are resolved every ten seconds, at once when there is another one, and for each start', async t => {
	const {admission, world} = admitting(1);
	await admission.start(SET);
	t.is(world.asked, 3);
	for (world.nowMs = 0; world.nowMs < 10_000; world.nowMs += 500) await admission.now(SET);
	t.is(world.asked, 3);
	await admission.now(SET);
	t.is(world.asked, 6);
	await new Promise(setImmediate);
	world.members = ['h1', 'h2', 'h3', 'h4'];
	await admission.now(SET);
	t.is(world.asked, 10);
	await admission.start(SET);
	t.is(world.asked, 14);
});

test('once names are known a silent name server holds nobody up, and is asked for each name once at a time', async t => {
	const {admission, world} = admitting(1);
	t.deepEqual(await admission.now(SET), ALL);
	world.silent = true;
	for (world.nowMs = 10_000; world.nowMs < 60_000; world.nowMs += 10_000)
		t.deepEqual(await admission.now(SET), ALL);
	t.is(world.asked, 6);
});

test('after a restart names that do not resolve lead where they led before; a silent name server holds up no brick', async t => {
	const directory = mkdtempSync(join(tmpdir(), 'hekafs-addresses-'));
	t.teardown(() => rmSync(directory, {recursive: true}));
	const file = join(directory, 'addresses.json');
	const before = admitting(1, file);
	t.deepEqual(await before.admission.start(SET), ALL);
	const kept = readFileSync(file, 'utf8');

	const again = admitting(1, file);
	again.world.names.delete('h3');
	t.deepEqual(await again.admission.start(SET), ALL);
	again.world.names.set('h3', '10.0.0.33');
	t.true((await again.admission.start(SET)).includes('10.0.0.33'));
	t.false((await again.admission.start(SET)).includes('10.0.0.3'), 'what it led to before counts no more');

	writeFileSync(file, kept);
	const silent = admitting(1, file);
	silent.world.silent = true;
	t.deepEqual(await silent.admission.now(SET), ALL);
	t.deepEqual(await silent.admission.start(SET), ALL);
});

test('who has moved is admitted at the new address, and after a while only there', async t => {
	const {admission, world, next} = admitting(1);
	await admission.start(SET);
	world.names.set('h3', '10.0.0.33');
	world.nowMs = 60_000;
	await next();
	world.nowMs += 1;
	const both = [...SERVERS.slice(0, 2), '10.0.0.3', '10.0.0.33', '127.0.0.1'];
	t.deepEqual(await next(), both, 'a name server may give several addresses in turn');
	world.nowMs = 700_000;
	await next();
	world.nowMs += 1;
	t.deepEqual(await next(), [...SERVERS.slice(0, 2), '10.0.0.33', '127.0.0.1']);
});

test('with a rest for each name, fifty names are looked up no more often than four', async t => {
	const lookupsIn1000s = async (count: number): Promise<number> => {
		let [nowMs, asked] = [0, 0];
		const resolve = async (): Promise<readonly string[]> => Promise.resolve([`10.0.0.${++asked % 2}`]);
		const addresses = new NamedAddresses({resolve, nowMs: () => nowMs, perNameMs: 2500});
		const names = Array.from({length: count}, (_, i) => `h${i}`);
		for (; nowMs < 1_000_000; nowMs += 5000) {
			await addresses.of(names);
			await new Promise(setImmediate);
		}
		return asked;
	};
	t.is(await lookupsIn1000s(50), await lookupsIn1000s(4));
});
