/** A follower whose credential changes, behind a real gateway. */
import {execFileSync} from 'node:child_process';
import * as fs from 'node:fs';
import test, {type ExecutionContext} from 'ava';
import {GrantClient} from '../../../src/grants/client.ts';
import {type Credential, formatCredential} from '../../../src/grants/credential.ts';
import {type GrantHandlers} from '../../../src/grants/endpoints.ts';
import {KeyError} from '../../../src/grants/exchange.ts';
import {FollowerService} from '../../../src/delivery/feed/follower-service.ts';
import {CredentialWatch, REPLACEMENT_WAIT_MS} from '../../../src/follower/credential-watch.ts';
import {Follower} from '../../../src/follower/follower.ts';
import {LocalCopy} from '../../../src/follower/local-copy.ts';
import {LocalTree} from '../../../src/follower/local-tree.ts';
import {generateHolderKey} from '../../../src/grants/redeem.ts';
import {DirectoryReader} from '../../../src/store/tree/reader.ts';
import {assumeBytePath} from '../../../src/system/util/byte-path.ts';
import {systemClock} from '../../../src/system/util/coalescing-clock.ts';
import {TaskRunner} from '../../../src/system/util/tasks.ts';
import {pollUntil} from '../../../src/system/util/wait.ts';
import {diffTrees, makeScratch, readTree, writeEntry} from '../../support/follower-trees.ts';
import {startGateway} from '../../support/grant-gateway.ts';
import {NODE_A} from '../../support/http-node.ts';
import {createLocalSource} from '../../support/local-source.ts';

const WEB = {web: 'directory 755', 'web/key': 'file 600 1'};
const FILES = {...WEB, db: 'directory 755', 'db/key': 'file 600 2'};

const waitUntil = async (t: ExecutionContext, isMet: () => boolean | Promise<boolean>): Promise<void> => {
	await pollUntil(isMet, {intervalMs: 10, timeoutMs: 20_000});
	t.true(await isMet(), String(isMet));
};

/** Starts a member with FILES, and the grant `old` for all of them. */
const startMember = async (t: ExecutionContext) => {
	const root = makeScratch(t);
	fs.chmodSync(root, 0o755);
	for (const entry of diffTrees({}, FILES)) writeEntry(root, entry);
	const tasks = new TaskRunner(systemClock, () => undefined);
	const followers = new FollowerService({
		self: NODE_A,
		source: createLocalSource({tasks, openTree: () => new DirectoryReader(root)}),
		mountpoint: '/etc/hekafs',
		tasks,
		client: {sendOnce: () => t.fail()},
		hooks: {all: [], getTurn: () => null},
		listExpiredGrants: () => [],
		listGrants: () => member.registry.grants,
		listPeers: () => [],
		listSilencesMs: () => [],
	});
	/** The names of the grants that the member treats as expired. */
	const expired = new Set<string>();
	const follow: GrantHandlers['/v1/grant/follow'] = (request, context) => {
		const {name} = context.grant;
		if (expired.has(name)) throw new KeyError('HEKAFS_UNAUTHENTICATED', `the grant ${name} expired at noon`);
		return followers.hub.stream(request, context);
	};
	const member: Awaited<ReturnType<typeof startGateway>> = await startGateway(t, {
		...followers.handlers,
		'/v1/grant/follow': follow,
	});
	t.teardown(async () => tasks.stop());
	return {...member, followers, expired, old: await member.createGrant({name: 'old', read: ['web', 'db']})};
};

/** Starts a follower. The grant named `deployer` has nothing to read. */
const startFollower = (
	t: ExecutionContext,
	credential: Credential,
	scratch = makeScratch(t),
	plugins?: string,
) => {
	const [directory, file] = [`${scratch}/copy`, `${scratch}/grant`];
	const replace = (next: Credential): void => {
		fs.writeFileSync(`${file}.new`, formatCredential(next));
		fs.renameSync(`${file}.new`, file);
	};
	replace(credential);
	const [logged, ending, time] = [[] as string[], new AbortController(), {aheadMs: 0}];
	/** The delays of the timers that are running. */
	const timers = new Map<object, number>();
	const after = (delayMs: number, action: () => void): (() => void) => {
		const cancel = systemClock.after(delayMs, () => {
			timers.delete(cancel);
			action();
		});
		timers.set(cancel, delayMs);
		return () => {
			timers.delete(cancel);
			cancel();
		};
	};
	const clock = {...systemClock, after, now: () => systemClock.now() + time.aheadMs};
	const tasks = new TaskRunner(clock, text => logged.push(text));
	const copy = new LocalCopy(new LocalTree(directory), tasks);
	const getClient = (each: Credential): Pick<GrantClient, 'connect'> => ({
		async connect(signal) {
			const session = await new GrantClient(each, {machine: 'm'}).connect(signal);
			return each.name === 'deployer' ? {...session, grant: {...session.grant, read: []}} : session;
		},
	});
	const credentials = new CredentialWatch(credential, {file, now: clock.now, log: tasks.log});
	const follower = new Follower({
		credentials,
		getClient,
		machine: 'm',
		instance: 'i',
		copy,
		tasks,
		isOnce: false,
		plugins,
	});
	const ended = follower.run(ending.signal).finally(async () => {
		await tasks.stop();
		copy.close();
		copy.tree[Symbol.dispose]();
	});
	const stop = async (): Promise<void> => (ending.abort(), ended);
	ended.catch(() => undefined);
	t.teardown(async () => stop().catch(() => undefined));
	return {
		...{scratch, file, replace, time, timers, ended, stop},
		read: () => readTree(directory, ['web', 'db']),
		getInode: () => fs.statSync(`${directory}/web/key`).ino,
		getStatus: (): {problem?: string} => copy.tree.meta.readJson('status.json')!,
		waitForLog: async (pattern: RegExp) => waitUntil(t, () => logged.some(text => pattern.test(text))),
	};
};

const startBoth = async (t: ExecutionContext) => {
	const member = await startMember(t);
	const follower = startFollower(t, member.old);
	await follower.waitForLog(/with the grant old/);
	return {member, follower, inode: follower.getInode()};
};

const ERASED = {code: 'HEKAFS_KEY_REVOKED', message: /were erased/};

test('a follower that has stopped leaves no timer, which would delay its exit', async t => {
	const {follower} = await startBoth(t);
	await follower.stop();
	t.deepEqual([...follower.timers.values()], []);
});

test('a follower switches to a replaced credential, runs no hook for that, and withdraws its former identity', async t => {
	const [member, scratch] = [await startMember(t), makeScratch(t)];
	fs.mkdirSync(`${scratch}/hooks.d`, 0o755);
	for (const [name, code] of Object.entries({works: 0, fails: 1})) {
		const text = `#!/bin/sh\n# hekafs-paths: web/*\n# hekafs-delay: 0\necho ${name} >>${scratch}/runs; exit ${code}\n`;
		fs.writeFileSync(`${scratch}/hooks.d/${name}`, text, {mode: 0o755});
	}
	const follower = startFollower(t, member.old, scratch, scratch);
	const describe = async (): Promise<string> =>
		(await member.followers.known.list())
			.map(({name, hooks}) => `${name} ${hooks.map(({state}) => state).join()}`)
			.sort()
			.join('; ');
	await waitUntil(t, async () => (await describe()) === 'old@m retrying,ready');
	const inode = follower.getInode();
	follower.replace(await member.createGrant({name: 'new', read: ['web']}));
	await waitUntil(t, async () => (await describe()) === 'new@m retrying,ready; old@m ');
	const claim = {activeMs: 0, hasFailed: false, ticket: 0};
	const {states} = (await member.followers.turns.relay('fails', claim, {
		patterns: ['web/*'],
		parallel: 1,
		changes: [assumeBytePath('web/key')],
	}))!;
	const former = (await member.followers.known.list()).find(({name}) => name === 'old@m')!;
	t.false(states.some(([node]) => node === former.id));
	await member.revoke('old');
	// The answer is complete once the hooks have nothing left to do for the file.
	const question = {id: 'q', kind: 'content', path: assumeBytePath('web/key')} as const;
	await waitUntil(
		t,
		async () => (await member.followers.known.list(question))[0]?.answer?.isComplete === true,
	);
	t.deepEqual([follower.read(), follower.getInode()], [WEB, inode]);
	t.is(fs.readFileSync(`${scratch}/runs`, 'utf8').match(/works/g)!.length, 1);
});

test('a follower reads its credential again before it erases, also through a swapped link', async t => {
	const {member, follower, inode} = await startBoth(t);
	const next = await member.createGrant({name: 'new', read: ['web']});
	fs.writeFileSync(`${follower.scratch}/data`, formatCredential(next));
	fs.rmSync(follower.file);
	fs.symlinkSync('data', follower.file);
	await member.revoke('old');
	await follower.waitForLog(/with the grant new/);
	t.deepEqual([follower.read(), follower.getInode()], [WEB, inode]);
	await member.revoke('new');
	await t.throwsAsync(follower.ended, ERASED);
	t.deepEqual(follower.read(), {});
});

test('a revocation waits for a credential that is being written', async t => {
	const {member, follower, inode} = await startBoth(t);
	const text = formatCredential(await member.createGrant({name: 'new', read: ['web']}));
	fs.writeFileSync(follower.file, text.slice(0, 100));
	await member.revoke('old');
	await follower.waitForLog(/old was revoked/);
	fs.writeFileSync(follower.file, text);
	await follower.waitForLog(/with the grant new/);
	t.is(follower.getInode(), inode);
});

for (const kind of ['missing', 'a pipe', 'unknown'])
	for (const end of ['a minute later', 'when it stops'])
		test(`a revoked follower whose new credential is ${kind} erases its files ${end}`, async t => {
			const {member, follower} = await startBoth(t);
			fs.rmSync(follower.file);
			if (kind === 'a pipe') execFileSync('mkfifo', [follower.file]);
			if (kind === 'unknown') follower.replace({...member.old, id: 'other', pem: generateHolderKey()});
			await follower.waitForLog(/is missing|cannot switch/);
			await member.revoke('old');
			await follower.waitForLog(/old was revoked/);
			t.deepEqual(follower.read(), FILES);
			if (end === 'a minute later') follower.time.aheadMs = REPLACEMENT_WAIT_MS;
			await t.throwsAsync(end === 'when it stops' ? follower.stop() : follower.ended, ERASED);
			t.deepEqual(follower.read(), {});
		});

for (const name of ['revoked', 'deployer'])
	test(`a follower keeps its grant if the new one is ${name === 'revoked' ? name : 'unable to follow'}`, async t => {
		const {member, follower} = await startBoth(t);
		const next = await member.createGrant({name, read: ['web']});
		if (name === 'revoked') await member.revoke(name);
		follower.replace(next);
		await follower.waitForLog(/cannot switch to the grant/);
		t.deepEqual(follower.read(), FILES);
		t.like(await member.followers.known.list(), [{name: 'old@m', goneMs: null}]);
		await member.revoke('old');
		await t.throwsAsync(follower.ended, ERASED);
	});

test('a start with a grant that may not follow changes no file, and one with a new grant keeps the inodes', async t => {
	const {member, follower, inode} = await startBoth(t);
	await follower.stop();
	const refused = startFollower(
		t,
		await member.createGrant({name: 'deployer', read: ['web']}),
		follower.scratch,
	);
	await t.throwsAsync(refused.ended, {code: 'HEKAFS_REFUSED', message: 'the grant deployer may not follow'});
	t.deepEqual(follower.read(), FILES);
	await member.revoke('old');
	const restarted = startFollower(
		t,
		await member.createGrant({name: 'new', read: ['web']}),
		follower.scratch,
	);
	await restarted.waitForLog(/with the grant new/);
	t.deepEqual([follower.read(), follower.getInode()], [WEB, inode]);
});

for (const isRevoked of [false, true])
	test(`a follower with an expired grant keeps its files until the grant is ${isRevoked ? 'revoked' : 'replaced'}`, async t => {
		const {member, follower, inode} = await startBoth(t);
		member.expired.add('old');
		member.gateway.closeAll();
		await waitUntil(t, () => follower.getStatus().problem?.includes('old expired at noon') === true);
		t.deepEqual(follower.read(), FILES);
		if (isRevoked) {
			await member.revoke('old');
			await t.throwsAsync(follower.ended, ERASED);
			return;
		}
		follower.replace(await member.createGrant({name: 'new', read: ['web']}));
		await follower.waitForLog(/with the grant new/);
		t.deepEqual([follower.getStatus().problem, follower.getInode()], [null, inode]);
	});

test('a holder tries the other members if one does not know its grant, and reports the most specific error', async t => {
	const [unaware, member] = [await startGateway(t), await startGateway(t)];
	const expiring = await startGateway(
		t,
		{
			'/v1/grant/session'() {
				throw new KeyError('HEKAFS_UNAUTHENTICATED', 'the grant web expired at noon');
			},
		},
		{volume: member.volume},
	);
	const credential = await member.createGrant({read: ['web']});
	const connect = async (...members: Array<typeof member>) =>
		new GrantClient(credential, {
			members: [members[0]!.getContact()],
			servers: members.map(({node}) => `127.0.0.1:${node.port}`),
		}).connect();
	(await connect(unaware, member)).close();
	await t.throwsAsync(connect(expiring, unaware), {message: /expired/});
	await t.throwsAsync(connect(unaware, expiring), {message: /expired/});
	await member.stop();
	await t.throwsAsync(connect(unaware, member), {
		code: 'HEKAFS_UNAUTHENTICATED',
		message: /no grant.*not reached/,
	});
});
