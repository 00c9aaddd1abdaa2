/**
 * The identity of this node, and the address at which the others reach it. Members know each other by the UUIDs of their glusterds, so
 * hekafsd uses the same; names are aliases. glusterd makes its UUID when it is needed for the first time. On a fresh machine that is after
 * hekafsd has started. (observed on 10.3)
 */
import {lookup} from 'node:dns/promises';
import os from 'node:os';
import {HekafsError} from '../errors.ts';
import {readNodeUuid} from '../gluster/glusterd-info.ts';
import {type Findings} from '../heal/reconfigure/coordinator.ts';
import {type NodeStateStore} from '../heal/node-state-store.ts';
import {type NodeUuid, parseNodeUuid} from '../membership/ids.ts';
import {type NodeState} from '../membership/node-state.ts';
import {hasServer} from '../membership/server-set.ts';
import {run} from '../subprocess/command.ts';
import {repeat} from '../util/repeat.ts';
import {type DaemonConfig} from '../settings/config.ts';

/** Makes glusterd choose its UUID, if it has none yet. */
const UUID_ARGUMENTS = ['--mode=script', 'system::', 'uuid', 'get'];
const UUID_LIMIT_MS = 5000;
const LOOKING = {everyMs: 3000};

type IdentitySources = Pick<DaemonConfig, 'backend' | 'glusterdDir'>;

/** @returns undefined while glusterd does not run and has never been asked for it. @throws as `readNodeUuid` */
const uuidOfGlusterd = async ({backend, glusterdDir}: IdentitySources): Promise<NodeUuid | undefined> => {
	const known = readNodeUuid(glusterdDir);
	if (known !== undefined || backend.kind !== 'gluster') return parseNodeUuid(known ?? '');
	// The answer is not read: it might come from another glusterd than ours.
	await run('gluster', UUID_ARGUMENTS, {timeoutMs: UUID_LIMIT_MS}).catch(() => undefined);
	return parseNodeUuid(readNodeUuid(glusterdDir) ?? '');
};

/** Whether a state file with a brick belongs to this node. Pure. */
export const isStateOf = (self: NodeUuid, state: NodeState | undefined): boolean => {
	if (state?.brick == null) return true;
	// The sets don't tell for sure: a brick that is about to be put aside is in none of them.
	if (state.node !== undefined) return state.node === self;
	// A joining node is not in the old set, only in the pending one.
	const sets = [state.set, state.pending?.change.to].filter(set => set !== undefined);
	return sets.some(set => hasServer(set, self));
};

/**
 * glusterd's UUID if it has one, else one of our own.
 * @throws HEKAFS_STATE_INVALID when the state file is another node's; as `readNodeUuid`
 */
export const identify = async (config: DaemonConfig, store: NodeStateStore): Promise<NodeUuid> => {
	const self = (await uuidOfGlusterd(config)) ?? store.ownUuid();
	const state = store.read();
	if (isStateOf(self, state)) return self;
	throw new HekafsError(
		'HEKAFS_STATE_INVALID',
		`${config.state} holds a brick of another node: this node is ${self}, the brick belongs to ${state!.node ?? `one of ${state!.set.servers.map(s => s.uuid).join(', ')}`}`,
		{
			remedy: `If glusterd of this machine was set up anew, restore its UUID in ${config.glusterdDir}/glusterd.info; else name the right --state.`,
		},
	);
};

/** Watches whether glusterd has another UUID than this process uses. */
export class IdentityWatch {
	/** Settles when it has, and this node can take it over since it has no brick. */
	readonly changed: Promise<'renamed'>;
	readonly #end: () => void;

	constructor(config: IdentitySources, self: NodeUuid, state: () => NodeState | undefined) {
		let tell: (why: 'renamed') => void;
		this.changed = new Promise(resolve => (tell = resolve));
		const look = async (): Promise<void> => {
			if (state()?.brick != null) return;
			const uuid = await uuidOfGlusterd(config).catch(() => undefined);
			if (uuid !== undefined && uuid !== self && state()?.brick == null) tell('renamed');
		};
		this.#end = repeat(LOOKING, look);
	}

	stop(): void {
		this.#end();
	}
}

/** This node's name at the other members, if one of them has answered and knows it. */
const calledByPeers = (self: NodeUuid, {answers}: Findings): string | undefined => {
	for (const answer of answers.values()) {
		const member = answer.kind === 'report' ? answer.report.members.find(m => m.uuid === self) : undefined;
		if (member?.addresses[0] !== undefined) return member.addresses[0];
	}
	return undefined;
};

/** The address to record for this node: what its peers call it, else its host name, else (alone, nameless) loopback. */
export const addressOfSelf = async (self: NodeUuid, findings: Findings): Promise<string> => {
	const called = calledByPeers(self, findings);
	if (called !== undefined) return called;
	const hostname = os.hostname();
	return lookup(hostname).then(
		() => hostname,
		() => '127.0.0.1',
	);
};
