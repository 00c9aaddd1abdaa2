import test from 'ava';
import {type Keyring} from '../../../../src/membership/keyring.ts';
import {type TrustContext} from '../../../../src/cluster/trust/context.ts';
import {isDetached, revokeDetached} from '../../../../src/cluster/trust/remove.ts';
import {buildKeyring, newKey} from '../../../support/keys.ts';
import {setOf, uuidOf, uuids} from '../../../support/sets.ts';

const [serverKey, clientKey] = await Promise.all([newKey(), newKey()]);

/** @param lists For each server that answers, whether its glusterd lists node 9. */
const detached = (servers: readonly number[], lists: Readonly<Record<number, boolean>>): boolean => {
	const pools = Object.entries(lists).map(
		([n, isListed]) => [uuidOf(Number(n)), isListed ? uuids(9) : uuids()] as const,
	);
	return isDetached(uuidOf(9), setOf(1, servers), new Map(pools));
};

test('a node is detached when most servers no longer list it', t => {
	t.true(detached([1], {1: false}));
	t.true(detached([1, 2, 3], {1: false, 2: false}));
	t.true(detached([1, 2, 3], {1: true, 2: false, 3: false}));
});

test('does not detach a node because one server has lost its peer list', t => {
	t.false(detached([1, 2, 3], {1: false}));
	t.false(detached([1, 2, 3], {1: false, 2: true, 3: true}));
	t.false(detached([1, 2], {1: false, 2: true}));
	t.false(detached([1, 2], {1: false}));
});

/**
 * Runs `revokeDetached` on server 1, and returns whether it revoked client 9.
 * @param pool The peers that glusterd lists on every server.
 * @param client The peers in the client's report; undefined if it does not respond.
 * @param afterPoll Replaces the local glusterd once the client has been polled.
 */
const isRevoked = async (
	servers: number[],
	pool: number[],
	client: number[] | undefined,
	afterPoll?: () => Promise<readonly string[]>,
): Promise<boolean> => {
	const keyring: Keyring = buildKeyring([uuidOf(1), serverKey], [uuidOf(9), clientKey]);
	const report = {members: client?.map(n => ({uuid: uuidOf(n)}))};
	const answers = new Map(client === undefined ? [] : [[uuidOf(9), {kind: 'report', report}]]);
	const peers = pool.map(n => uuidOf(n));
	const revoked = new Error('revoked');
	const merge = (): never => {
		throw revoked;
	};
	const context = {
		node: {self: uuidOf(1), state: {set: setOf(1, servers), pending: null}, isOutdated: () => false},
		keys: {isMember: true, keyring, key: serverKey, merge},
		discovery: {
			listPeers: async (): Promise<readonly string[]> => Promise.resolve(peers),
			pollAll: async () => {
				if (afterPoll !== undefined) context.discovery.listPeers = afterPoll;
				return Promise.resolve({answers});
			},
		},
		peers: {send: async () => Promise.resolve({peers})},
	};
	try {
		await revokeDetached(context as unknown as TrustContext, []);
		return false;
	} catch (error) {
		if (error === revoked) return true;
		throw error;
	}
};

test('a sole server without peers revokes its client only if the client no longer lists it', async t => {
	t.false(await isRevoked([1], [], [1]));
	t.true(await isRevoked([1], [], []));
	t.true(await isRevoked([1], [], undefined));
});

test('an empty peer list of one of several servers never counts', async t => {
	t.false(await isRevoked([1, 2, 3], [], undefined));
	t.true(await isRevoked([1, 2, 3], [1, 2, 3], [1]));
});

test('a sole server revokes no client if its glusterd is stopped or repaired during the poll', async t => {
	t.false(await isRevoked([1], [], undefined, async () => Promise.reject(new Error('glusterd is down'))));
	t.false(await isRevoked([1], [], undefined, async () => Promise.resolve([uuidOf(9)])));
});
