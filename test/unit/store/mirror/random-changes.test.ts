/** Applies random changes while the updater runs, with and without batches. A mirror that claims to be complete must equal the source. */
import * as fs from 'node:fs';
import {setTimeout as delay} from 'node:timers/promises';
import test from 'ava';
import {type Batches} from '../../../../src/store/mirror/batches.ts';
import {O} from '../../../../src/system/posix/files.ts';
import {SeededRandom} from '../../../support/fake-clock.ts';
import {FILESYSTEM, ScratchMirror, until} from '../../../support/scratch-mirror.ts';

const FIRST_SEED = Number(process.env['HEKAFS_SEED'] ?? 1);
const SEEDS = 18;
const ROUNDS = 15;
const NAMES = ['a', 'b', 'c'];

/** Returns a function that attempts one random change and reports it as the overlay would. */
const makeRandomChanger = (mirror: ScratchMirror, random: SeededRandom, held: number[], log: string[]) => {
	const anyPath = (): string => Array.from({length: 1 + random.below(3)}, () => random.pick(NAMES)).join('/');
	const report = (path: string, isRenamed = false): void =>
		mirror.ring.noteName(Buffer.from(path), {isRenamed});
	const writers: number[] = [];
	const reportCreated = (path: string): void => {
		// GlusterFS never reuses an inode number. A local filesystem does, unless the old file is still open.
		held.push(fs.openSync(mirror.at(path), O.PATH | O.NOFOLLOW));
		report(path);
	};
	const reportWrite = (fd: number): void => {
		const {ino, nlink} = fs.fstatSync(fd, {bigint: true});
		const path = fs.readlinkSync(`/proc/self/fd/${fd}`).slice(mirror.tree.length + 1);
		mirror.ring.noteFile(ino, nlink === 0n || path.endsWith(' (deleted)') ? null : Buffer.from(path));
	};
	/** Runs a change that may remove the link at `path`, and reports the file if it has other links. */
	const unlinking = (path: string, run: () => void): void => {
		const stat = fs.lstatSync(mirror.at(path), {bigint: true, throwIfNoEntry: false});
		run();
		if (stat !== undefined && !stat.isDirectory() && stat.nlink > 1n) mirror.ring.noteFile(stat.ino, null);
	};
	const changes: Record<string, (path: string, to: string) => void> = {
		mkdir(path) {
			fs.mkdirSync(mirror.at(path));
			reportCreated(path);
		},
		create(path) {
			writers.push(fs.openSync(mirror.at(path), 'ax'));
			held.push(writers.at(-1)!);
			report(path);
		},
		symlink(path) {
			fs.symlinkSync('nowhere', mirror.at(path));
			reportCreated(path);
		},
		append() {
			if (writers.length === 0) return;
			const fd = random.pick(writers.slice(-4));
			fs.writeSync(fd, String(log.length));
			reportWrite(fd);
		},
		link(path, to) {
			fs.linkSync(mirror.at(path), mirror.at(to));
			report(to);
		},
		rename(path, to) {
			unlinking(to, () => fs.renameSync(mirror.at(path), mirror.at(to)));
			report(to, true);
			report(path, true);
		},
		remove(path) {
			const remove = fs.lstatSync(mirror.at(path)).isDirectory() ? fs.rmdirSync : fs.unlinkSync;
			unlinking(path, () => remove(mirror.at(path)));
			report(path);
		},
	};
	const kinds = [...Object.keys(changes), 'mkdir', 'rename', 'rename', 'remove'];
	return (): void => {
		const [kind, path, to] = [random.pick(kinds), anyPath(), anyPath()];
		try {
			changes[kind]!(path, to);
			log.push(`${kind} ${path} ${to}`);
		} catch (error) {
			if ((error as NodeJS.ErrnoException).syscall === undefined) throw error;
		}
	};
};

/** Returns a source whose replies are sometimes lost, late, damaged, or repeated from an earlier request. */
const makeFaultyBatches = (mirror: ScratchMirror, random: SeededRandom, faults: Set<string>): Batches => {
	const earlier: Uint8Array[][] = [[], [], []];
	// The bricks that a change has reached are a quorum, so one of them is current.
	const current = random.below(3);
	return mirror.batches(async (reply, brick) => {
		earlier[brick]!.push(reply);
		const fault = random.below(8) > 0 ? 'none' : random.pick(['lost', 'late', 'damaged', 'cut', 'repeated']);
		faults.add(fault);
		if (fault === 'lost') throw new Error('the connection was closed');
		if (fault === 'late') await delay(random.below(60));
		const at = random.below(reply.length);
		if (fault === 'damaged') return Uint8Array.from(reply, (byte, i) => (i === at ? byte ^ 1 : byte));
		if (fault === 'cut') return reply.subarray(0, at);
		return fault === 'repeated' && brick !== current ? random.pick(earlier[brick]!.slice(-4)) : reply;
	});
};

for (let seed = FIRST_SEED; seed < FIRST_SEED + SEEDS; seed++)
	test(`converges under random changes with seed ${seed}`, async t => {
		const mirror = new ScratchMirror(t);
		const random = new SeededRandom(seed);
		const held: number[] = [];
		t.teardown(() => held.forEach(fd => fs.closeSync(fd)));
		const log: string[] = [];
		const change = makeRandomChanger(mirror, random, held, log);
		const faults = new Set<string>();
		// With even seeds, the changes overlap with full scans.
		const updater = mirror.updater({
			...(seed % 2 === 0 && {scanEveryMs: 10}),
			...(seed % 3 > 0 && {batches: makeFaultyBatches(mirror, new SeededRandom(seed), faults)}),
		});
		updater.follow({path: mirror.tree}, FILESYSTEM);
		for (let round = 0; round < ROUNDS; round++) {
			for (let burst = random.below(4); burst >= 0; burst--) {
				for (let n = random.below(30); n >= 0; n--) change();
				// A waiting reader makes the updater start at once.
				if (seed % 4 < 2) updater.catchUp();
				// Let changes arrive while the updater is working.
				await delay(random.below(30));
			}
			await until('a complete mirror', () => updater.isComplete);
			log.push('complete');
			t.deepEqual(mirror.describeMirror(), mirror.describeSource(), log.slice(-60).join('; '));
		}
		t.is(faults.size > 2, seed % 3 > 0, 'batches were delivered, and have failed in several ways');
	});
