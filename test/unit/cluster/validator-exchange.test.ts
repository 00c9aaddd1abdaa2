/** How members learn of each other's validators. */
import {mkdtempSync, rmSync} from 'node:fs';
import {tmpdir} from 'node:os';
import {join} from 'node:path';
import test from 'ava';
import {ValidatorExchange} from '../../../src/cluster/validator-exchange.ts';
import {PeerValidatorStore} from '../../../src/discovery/peer-validator-store.ts';
import {type NodeUuid} from '../../../src/membership/ids.ts';
import {NODE_B, NODE_C, REPORT} from '../../support/http-node.ts';

const VALIDATOR = {name: 'v', patterns: ['*.json'], failing: false, accepted: 0, refused: 0, failed: 0};

test('notifies only the members that lack a validator, and forgets one that was removed here', async t => {
	const directory = mkdtempSync(join(tmpdir(), 'hekafs-exchange-'));
	t.teardown(() => rmSync(directory, {recursive: true}));
	const store = new PeerValidatorStore(directory);
	const notified: NodeUuid[] = [];
	let local = [VALIDATOR];
	let reports = [
		{...REPORT, node: {uuid: NODE_B, hostname: 'b'}, plugins: {validators: local, hooks: [], problems: []}},
		{...REPORT, node: {uuid: NODE_C, hostname: 'c'}},
	];
	const exchange = new ValidatorExchange({
		store,
		discovery: {
			members: () => [],
			reports: () => reports,
			pollNodes: async () => Promise.reject(new Error()),
		},
		isMember: () => true,
		listLocal: () => local,
		notify: async node => Promise.resolve(notified.push(node)),
		changed: () => undefined,
	});
	exchange.handleLocalChange();
	exchange.handleDiscovery();
	t.deepEqual(notified, [NODE_C]);
	reports = [];
	exchange.handleDiscovery();
	t.like(exchange.list(), [{name: 'v', hosts: ['b']}]);
	local = [];
	exchange.handleLocalChange();
	t.deepEqual(exchange.list(), []);
	await store.save();
});
