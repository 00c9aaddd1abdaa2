/**
 * Usage: holder.js SEED STEPS, on a member, with the credential of a grant for GRANTED in HEKAFS_GRANT. Changes the tree
 * at random as root, and checks after each change that no endpoint of the gateway shows the holder anything else.
 */
import assert from 'node:assert/strict';
import {execFile} from 'node:child_process';
import * as fs from 'node:fs';
import {PassThrough} from 'node:stream';
import {promisify} from 'node:util';
import * as fc from 'fast-check';
import {buildCliModel} from '../../../src/cli/manual/pages.ts';
import {GrantClient} from '../../../src/grants/client.ts';
import {loadCredential} from '../../../src/grants/credential.ts';
import {type MemberMessage} from '../../../src/grants/deployer/protocol.ts';
import {type GrantPath} from '../../../src/grants/endpoints.ts';
import {type FeedHeader} from '../../../src/delivery/feed/protocol.ts';
import {type BatchEntry, decodeItems} from '../../../src/store/batch/format.ts';
import {getSystemCode} from '../../../src/system/posix/errno.ts';
import {O} from '../../../src/system/posix/files.ts';
import {withFile} from '../../../src/system/util/replace-file.ts';
import {hfsConfigPath} from '../programs.ts';

const ROOT = '/etc/hekafs';
const GRANTED = ['t/in', 'top'];
/** `t/inner` begins like a granted directory. `HIDDEN` has a hook. */
const DIRECTORIES = [...GRANTED, 't/inner', 'out'];
const [seed, steps] = process.argv.slice(2).map(Number) as [number, number];
const session = await new GrantClient(loadCredential(undefined)!).connect();

const isGranted = (path: string): boolean => GRANTED.some(each => `${path}/`.startsWith(`${each}/`));

const describe = (type: string, mode: number, content = ''): string =>
	`${type} ${mode.toString(8)} ${content}`;

/** Adds what is at and below a path, without following a link. */
const scan = (path: string, into: Map<string, string>): void => {
	const full = `${ROOT}/${path}`;
	const stats = fs.lstatSync(full);
	if (stats.isSymbolicLink()) into.set(path, describe('symlink', 0o777));
	else if (stats.isFile())
		into.set(path, describe('file', stats.mode & 0o7777, fs.readFileSync(full, 'utf8')));
	else {
		into.set(path, describe('directory', stats.mode & 0o7777));
		for (const name of fs.readdirSync(full))
			if (name !== '.hekafs') scan(path === '' ? name : `${path}/${name}`, into);
	}
};

const scanTree = (): ReadonlyMap<string, string> => {
	const all = new Map<string, string>();
	for (const name of ['t', 'top', 'out', 'HIDDEN']) if (fs.readdirSync(ROOT).includes(name)) scan(name, all);
	return all;
};

/** What the holder may know. Of the ancestor of a granted directory, that is only the mode. */
const selectVisible = (all: ReadonlyMap<string, string>): Map<string, string> =>
	new Map([
		['t', all.get('t')?.startsWith('directory') === true ? all.get('t')! : describe('directory', 0o700)],
		...[...all].filter(
			([path, state]) => isGranted(path) && (!GRANTED.includes(path) || state.startsWith('directory')),
		),
	]);

const describeEntry = (entry: Exclude<BatchEntry, {type: 'removal'}>): string => {
	assert.equal(entry.statx, undefined, 'the link count and the inode number concern other directories');
	return describe(entry.type, entry.mode, entry.type === 'file' ? Buffer.from(entry.content).toString() : '');
};

/** Requests one batch as a follower that has `base`, and returns its release and the resulting state. */
const follow = async (base: string | null, known: ReadonlyMap<string, string>) => {
	const state = new Map(known);
	const stream = session.stream('/v1/grant/follow', {release: base});
	let release = '';
	for await (const item of decodeItems(stream, {entries: 1000, bytes: 2 ** 20}))
		if (item.type === 'end') break;
		else if (item.type === 'begin') {
			const header = item.header as FeedHeader;
			({release} = header);
			if (header.isFull === true) state.clear();
		} else if (item.type === 'removal') assert.ok(state.delete(item.path), `${item.path} was never visible`);
		else if (item.type !== 'data') state.set(item.path, describeEntry(item));
	return {release, state};
};

const place = fc.oneof(
	{weight: 1, arbitrary: fc.constantFrom('t', ...DIRECTORIES)},
	{
		weight: 6,
		arbitrary: fc
			.tuple(fc.constantFrom(...DIRECTORIES), fc.constantFrom('a', 'b', 'd', 'd/a'))
			.map(names => names.join('/')),
	},
);
const CHANGES = {
	write: (path: string, _other: string, step: number) =>
		withFile(path, O.WRONLY | O.CREAT | O.NOFOLLOW, fd => fs.writeFileSync(fd, `content ${step}`)),
	mkdir: (path: string) => void fs.mkdirSync(path, {recursive: true}),
	rename: (path: string, other: string) => fs.renameSync(path, other),
	link: (path: string, other: string) => fs.linkSync(path, other),
	remove: (path: string) => fs.rmSync(path, {recursive: true}),
	chmod: (path: string, _other: string, step: number) => fs.chmodSync(path, 0o700 + (step % 8)),
	/** Absolute, so that no move makes it lead out of the mount. */
	symlink(path: string, other: string) {
		// With `force`, rmSync reports ELOOP without its code.
		if (fs.lstatSync(path, {throwIfNoEntry: false}) !== undefined) fs.rmSync(path, {recursive: true});
		fs.symlinkSync(other, path);
	},
};
const change = fc.tuple(
	fc.constantFrom(...(Object.keys(CHANGES) as Array<keyof typeof CHANGES>)),
	place,
	place,
);

const populate = (): void => {
	for (const name of ['t', 'top', 'out']) fs.rmSync(`${ROOT}/${name}`, {recursive: true, force: true});
	for (const directory of DIRECTORIES) {
		fs.mkdirSync(`${ROOT}/${directory}/d`, {recursive: true});
		for (const name of ['a', 'd/a']) fs.writeFileSync(`${ROOT}/${directory}/${name}`, `of ${directory}`);
	}
};

const checkFeed = async (): Promise<void> => {
	let last: Awaited<ReturnType<typeof follow>> = {release: 'unknown', state: new Map()};
	const counts = {visible: 0, hidden: 0};
	for (const [step, [name, path, other]] of (await fc.sample(change, {seed, numRuns: steps})).entries()) {
		if (step % 15 === 0) populate();
		try {
			CHANGES[name](`${ROOT}/${path}`, `${ROOT}/${other}`, step);
		} catch (error) {
			if (!/^E(NOENT|EXIST|NOTDIR|ISDIR|NOTEMPTY|INVAL|PERM|LOOP)$/.test(getSystemCode(error) ?? ''))
				throw error;
			continue;
		}
		const [expected, what] = [selectVisible(scanTree()), `step ${step}: ${name} ${path} ${other}`];
		const next = await follow(step % 4 === 0 ? null : last.release, last.state);
		assert.deepEqual(next.state, expected, what);
		const hasLink = [...expected.values()].some(state => state.startsWith('symlink'));
		const isSame = JSON.stringify([...last.state].sort()) === JSON.stringify([...expected].sort());
		// The target of a link is not in the model.
		if (isSame && !(hasLink && name !== 'write')) assert.equal(next.release, last.release, what);
		counts[isSame ? 'hidden' : 'visible']++;
		last = next;
	}
	assert.ok(Math.min(counts.visible, counts.hidden) >= steps / 10, JSON.stringify(counts));
	console.log(`${counts.visible} changes were visible, and ${counts.hidden} were not`);
};

/** Has root deploy another directory, while the holder claims to run and to have failed the hook of that directory. */
const checkRollout = async (): Promise<void> => {
	const instance = 'one';
	const stream = session.stream('/v1/grant/follow', {instance, release: null});
	await stream.next();
	const patterns = fc.subarray(['**', '*/**', 'HIDDEN/**', 'top/../HIDDEN/**', '/**', 't/**', ''], {
		minLength: 1,
	});
	const claims = await fc.sample(patterns, {seed, numRuns: 20});
	fs.mkdirSync('/srv/source', {recursive: true});
	// A new file, because the plan of a replacement contains `@@`.
	fs.writeFileSync(`/srv/source/file-${seed}`, 'HIDDEN');
	const env = {...process.env, HEKAFS_GRANT: undefined};
	const argv = [hfsConfigPath, 'apply', '/srv/source', 'HIDDEN', '--yes'];
	let applying: Promise<{stdout: string}> | undefined;
	for (let i = 0; applying === undefined || i < 5 * claims.length; i++) {
		const state = {activeMs: 60_000, hasFailed: i % 2 === 0, ticket: 1};
		const request = {instance, hook: 'reload', patterns: claims[i % claims.length]!, state, sequence: i};
		assert.deepEqual(await session.call('/v1/grant/turn', request), {states: [], waiting: 0});
		const hooks = [{name: 'reload', state: 'failing' as const}];
		const report = {instance, release: null, problem: 'broken', hooks, answers: []};
		assert.deepEqual(await session.call('/v1/grant/report', report), {});
		applying ??= promisify(execFile)(process.execPath, argv, {env});
	}
	const {stdout} = await applying;
	assert.match(stdout, /^h1: reload: ok$/m);
	assert.doesNotMatch(stdout, /@/);
	await stream.return(undefined);
};

/** cluster/deployer.test.ts has the property for the commands that a grant may use. */
const checkOtherCommands = async (): Promise<void> => {
	const others = buildCliModel().commands.filter(
		({options}) => !options.some(({long}) => long === '--grant'),
	);
	const names = [
		...new Set(['follow', 'grant', 'token', 'backup', 'restore', ...others.map(({name}) => name)]),
	];
	const before = scanTree();
	for (const name of names.slice(0, steps / 15)) {
		const terminal = {outColours: false, errIsTerminal: false, width: 80};
		const input = new PassThrough();
		input.write(`${JSON.stringify({args: [name], author: 'a@b', cwd: '/', timeZone: 'UTC', terminal})}\n`);
		let output = '';
		for await (const message of session.lines<MemberMessage, '/v1/grant/command'>('/v1/grant/command', input))
			if ('data' in message) output += Buffer.from(message.data, 'base64').toString();
		assert.match(output, /unknown command/, name);
	}
	assert.deepEqual(scanTree(), before);
};

const checkSession = async (): Promise<void> => {
	for await (const update of session.lines<object, '/v1/grant/session'>('/v1/grant/session', {})) {
		assert.deepEqual(Object.keys(update), ['grant', 'mountpoint', 'members']);
		assert.doesNotMatch(JSON.stringify(update), /HIDDEN|token/i);
		return;
	}
};

/** A new endpoint does not compile until it has a check. */
const CHECKS: Readonly<Record<GrantPath, () => Promise<void>>> = {
	'/v1/grant/session': checkSession,
	'/v1/grant/follow': checkFeed,
	'/v1/grant/report': checkRollout,
	'/v1/grant/turn': checkRollout,
	'/v1/grant/command': checkOtherCommands,
};
for (const check of new Set(Object.values(CHECKS))) await check();
session.close();
