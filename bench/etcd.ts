/** Times etcd's whole-store operations on three members on loopback, for comparison. */
import {type ChildProcess, spawn, spawnSync} from 'node:child_process';
import {randomBytes} from 'node:crypto';
import {once} from 'node:events';
import {type AddressInfo, createServer} from 'node:net';
import {join} from 'node:path';
import {runOrThrow} from '../native-tests/support/lab/run-command.ts';
import {waitFor} from '../native-tests/support/wait-for.ts';

/** The samples of each operation, in seconds. */
export interface EtcdTimes {
	readonly snapshot: number[];
	readonly readAll: number[];
	readonly newMember: number[];
}

interface Member {
	readonly name: string;
	readonly clientUrl: string;
	readonly peerUrl: string;
}

/** etcd's default for --max-txn-ops. */
const KEYS_PER_TRANSACTION = 128;
const VALUE_BYTES = 2048;

/** Whether Debian's etcd-server and etcd-client are installed. */
export const hasEtcd = (): boolean =>
	spawnSync('etcd', ['--version']).status === 0 && spawnSync('etcdctl', ['version']).status === 0;

const findFreeUrls = async (count: number): Promise<string[]> => {
	const servers = Array.from({length: count}, () => createServer().listen(0, '127.0.0.1'));
	await Promise.all(servers.map(async server => once(server, 'listening')));
	const urls = servers.map(server => `http://127.0.0.1:${(server.address() as AddressInfo).port}`);
	await Promise.all(servers.map(async server => once(server.close(), 'close')));
	return urls;
};

/** Calls etcd's JSON gateway. @throws Error unless the status is 200. */
const call = async <T>({clientUrl}: Member, path: string, body: object): Promise<T> => {
	const response = await fetch(`${clientUrl}/v3/${path}`, {method: 'POST', body: JSON.stringify(body)});
	if (!response.ok) throw new Error(`etcd ${path}: ${await response.text()}`);
	return (await response.json()) as T;
};

const encode = (text: string): string => Buffer.from(text).toString('base64');

/** A serializable read is answered from the member's own store. */
const waitForKeys = async (member: Member, keys: number, serializable: boolean): Promise<void> => {
	const range = {key: encode('/'), range_end: encode('0'), count_only: true, serializable};
	await waitFor(
		async () => Number((await call<{count?: string}>(member, 'kv/range', range)).count ?? 0) === keys,
		{
			intervalMs: 50,
			what: `etcd member ${member.name} has ${keys} keys`,
		},
	);
};

const fill = async (member: Member, keys: number): Promise<void> => {
	for (let first = 0; first < keys; first += KEYS_PER_TRANSACTION) {
		const success = Array.from({length: Math.min(KEYS_PER_TRANSACTION, keys - first)}, (_, n) => ({
			requestPut: {key: encode(`/many/${first + n}`), value: randomBytes(VALUE_BYTES).toString('base64')},
		}));
		await call(member, 'kv/txn', {success});
	}
};

const time = async (action: () => Promise<unknown>): Promise<number> => {
	const startMs = performance.now();
	await action();
	return (performance.now() - startMs) / 1000;
};

const stop = async (child: ChildProcess): Promise<void> => {
	if (child.kill('SIGKILL')) await once(child, 'exit');
};

/** Replaces a member's entry in the cluster. etcd refuses each change for 5 s after a member has connected or left. */
const readmit = async (via: Member, {peerUrl}: Member): Promise<void> => {
	type MemberList = {readonly members: ReadonlyArray<{readonly ID: string; readonly peerURLs: string[]}>};
	const {members} = await call<MemberList>(via, 'cluster/member/list', {});
	const {ID} = members.find(({peerURLs}) => peerURLs.includes(peerUrl))!;
	await waitFor(async () => call(via, 'cluster/member/remove', {ID}), {what: 'etcd removes a member'});
	await waitFor(async () => call(via, 'cluster/member/add', {peerURLs: [peerUrl]}), {
		what: 'etcd adds a member',
	});
};

/**
 * Stores values of 2 KiB, and times a snapshot, a read of all keys, and the start of an empty member until it has them.
 * @param scratch A directory for the members' data, which the caller removes.
 */
export const measureEtcd = async (scratch: string, keys: number, rounds: number): Promise<EtcdTimes> => {
	const urls = await findFreeUrls(6);
	const members = [0, 1, 2].map(n => ({name: `m${n}`, clientUrl: urls[n]!, peerUrl: urls[n + 3]!}));
	const [first, , last] = members as [Member, Member, Member];
	const children: ChildProcess[] = [];
	const start = ({name, clientUrl, peerUrl}: Member, state: 'new' | 'existing'): void => {
		const options = {
			name,
			'data-dir': join(scratch, `etcd-${children.length}`),
			'listen-client-urls': clientUrl,
			'advertise-client-urls': clientUrl,
			'listen-peer-urls': peerUrl,
			'initial-advertise-peer-urls': peerUrl,
			'initial-cluster': members.map(each => `${each.name}=${each.peerUrl}`).join(','),
			'initial-cluster-state': state,
		};
		const args = Object.entries(options).map(([option, value]) => `--${option}=${value}`);
		children.push(spawn('etcd', args, {stdio: 'ignore'}));
	};
	const etcdctl = async (args: string): Promise<unknown> =>
		runOrThrow([], ['sh', '-c', `etcdctl --endpoints "$1" ${args}`, 'sh', first.clientUrl, scratch]);
	const times: EtcdTimes = {snapshot: [], readAll: [], newMember: []};
	try {
		for (const member of members) start(member, 'new');
		await waitForKeys(first, 0, false);
		await fill(first, keys);
		for (let round = 0; round < rounds; round++) {
			times.snapshot.push(await time(async () => etcdctl('snapshot save "$2/etcd.snapshot"')));
			times.readAll.push(await time(async () => etcdctl('get --prefix / >/dev/null')));
			await stop(children.at(-1)!);
			await readmit(first, last);
			start(last, 'existing');
			times.newMember.push(await time(async () => waitForKeys(last, keys, true)));
		}
		return times;
	} finally {
		await Promise.all(children.map(stop));
	}
};
