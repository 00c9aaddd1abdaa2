/** The rows that time a deployment until its hook has run on all members and followers. */
import {mkdirSync, writeFileSync} from 'node:fs';
import {join} from 'node:path';
import {setTimeout as delay} from 'node:timers/promises';
import {ROOT} from '../native-tests/support/cluster/cluster.ts';
import {type Host} from '../native-tests/support/lab/lab-host.ts';
import {waitFor} from '../native-tests/support/wait-for.ts';
import {times} from '../src/system/times.ts';
import {type ClusterRow} from './cluster-rows.ts';
import {type Contender, time, waitUntilWritable} from './contenders.ts';

const FOLLOWERS = 20;
const CREDENTIAL = '/srv/hooks.grant';
const FOLLOWER_PLUGINS = '/srv/plugins';
/** It has the default delay and the default rollout. */
const HOOK = '#!/bin/sh\n# hekafs-paths: site/*\n';
/** Lets the requests and the pauses of the previous rollout end. */
const PAUSE_MS = 2000;

const installHook = async (host: Host, plugins: string): Promise<unknown> =>
	host.shell('mkdir -p "$1" && printf %s "$2" >"$1/reload" && chmod 755 "$1/reload"', [
		`${plugins}/hooks.d`,
		HOOK,
	]);

/** Deploys new content on the first host. Returns the duration, and the number of nodes on which the hook has succeeded. */
const deploy = async ({lab, hfsConfig}: Contender): Promise<{ms: number; nodes: number}> => {
	const source = join(lab.host(1).directory, 'srv/site');
	mkdirSync(source, {recursive: true});
	writeFileSync(join(source, 'conf'), `${Date.now()}\n`);
	let output = '';
	const ms = await time(async () => {
		output = await lab.host(1).run([...hfsConfig!, 'apply', source, `${ROOT}/site`, '--yes']);
	});
	return {ms, nodes: output.match(/: reload: ok$/gm)?.length ?? 0};
};

/** Installs the hook and starts the followers, once. They run on the two hosts that stay on. */
const startFollowers = async (contender: Contender): Promise<void> => {
	const {lab, hfsConfig} = contender;
	const [first, second] = [lab.host(1), lab.host(2)];
	if (hfsConfig === undefined || (await first.exec(['test', '-e', CREDENTIAL])).exitCode === 0) return;
	await deploy(contender);
	await first.shell(`"$@" grant create hooks --read site | "$@" grant redeem --out ${CREDENTIAL}`, hfsConfig);
	await second.writeFile(CREDENTIAL, await first.readFile(CREDENTIAL));
	for (const host of lab.hosts) await installHook(host, '/etc/hekafs.d');
	const follow = async (host: Host): Promise<void> => {
		await installHook(host, FOLLOWER_PLUGINS);
		for (let i = 0; i < FOLLOWERS / 2; i++) {
			const argv = ['follow', `/srv/f${i}`, '--grant', CREDENTIAL, '--plugins', FOLLOWER_PLUGINS];
			await (await host.spawn([...hfsConfig, ...argv])).waitForOutput(/following/);
		}
	};
	await Promise.all([first, second].map(follow));
	await waitForAllNodes(contender);
};

const countNodes = ({lab}: Contender): number => lab.hosts.filter(host => host.isOn()).length + FOLLOWERS;

const waitForAllNodes = async (contender: Contender): Promise<unknown> =>
	waitFor(async () => (await deploy(contender)).nodes === countNodes(contender), {
		what: 'a deployment runs the hook on all nodes',
	});

const sample: ClusterRow['sample'] = async (_, contender) => {
	if (contender.hfsConfig === undefined) return {values: {}};
	await delay(PAUSE_MS);
	const {ms, nodes} = await deploy(contender);
	if (nodes !== countNodes(contender)) throw new Error(`the hook has run on ${nodes} nodes`);
	return {values: {ms}};
};

/** In the order in which they must run. */
export const HOOK_ROWS: readonly ClusterRow[] = [
	{
		name: 'hooks',
		title: `\`apply\` of one file until a hook has run on 3 members and ${FOLLOWERS} followers`,
		prepare: startFollowers,
		sample,
	},
	{
		name: 'hooks-down',
		title: 'the same with a server off',
		async prepare(contender) {
			if (contender.hfsConfig === undefined) return;
			await startFollowers(contender);
			await contender.lab.host(3).powerOff();
			await Promise.all([waitUntilWritable(await contender.open()), delay(times.followerFailoverMs)]);
			await waitForAllNodes(contender);
		},
		sample,
	},
];
