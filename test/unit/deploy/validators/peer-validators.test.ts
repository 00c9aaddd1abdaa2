/** Which validators of other members this node lacks. */
import {mkdtempSync, rmSync} from 'node:fs';
import {tmpdir} from 'node:os';
import {join} from 'node:path';
import test, {type ExecutionContext} from 'ava';
import {PeerValidatorStore} from '../../../../src/discovery/peer-validator-store.ts';
import {
	compileUnchecked,
	listPeerValidators,
	toMemberValidators,
} from '../../../../src/deploy/validators/peer-validators.ts';
import {type NodeUuid} from '../../../../src/membership/ids.ts';
import {type StatusReport} from '../../../../src/membership/report.ts';
import {NODE_B, NODE_C, REPORT} from '../../../support/http-node.ts';

const PEER = {name: 'v', digest: '1', patterns: ['a/*', 'b/'], host: REPORT.node.hostname};

test("a peer's validator needs a local one of the same name or content for each of its paths", t => {
	const listUnchecked = (...local: Parameters<typeof compileUnchecked>[1]): string[] =>
		['a/x', 'b/', 'c'].filter(compileUnchecked(PEER, local));
	t.deepEqual(listUnchecked(), ['a/x', 'b/']);
	t.deepEqual(listUnchecked({name: 'other', digest: '2', patterns: ['**', 'b/']}), ['a/x', 'b/']);
	t.deepEqual(listUnchecked({name: 'v', digest: '2', patterns: ['a/*']}), ['b/']);
	t.deepEqual(listUnchecked({...PEER, name: 'renamed'}), []);
});

test("lists the peers' validators once, without those that cannot be loaded", t => {
	const counts = {failing: false, accepted: 0, refused: 0, failed: 0};
	const validators = [PEER, {name: 'broken', patterns: ['**']}].map(each => ({...each, ...counts}));
	const report = {...REPORT, plugins: {validators, hooks: [], problems: [{name: 'broken', problem: ''}]}};
	const members = [report, report, {...REPORT, plugins: null}].map(toMemberValidators);
	t.deepEqual(listPeerValidators(members), [{...PEER, hosts: [PEER.host, PEER.host]}]);
});

const reportOf = (uuid: NodeUuid, hostname: string, ...names: readonly string[]): StatusReport => {
	const counts = {failing: false, accepted: 0, refused: 0, failed: 0};
	const validators = names.map(name => ({name, patterns: ['*.json'], ...counts}));
	return {...REPORT, node: {uuid, hostname}, plugins: {validators, hooks: [], problems: []}};
};
const isMember = (): boolean => true;

/** Returns a store in which the members `b` and `c` have the validators `v` and `w`. */
const createStore = (t: ExecutionContext) => {
	const directory = mkdtempSync(join(tmpdir(), 'hekafs-peer-validators-'));
	t.teardown(() => rmSync(directory, {recursive: true}));
	const store = new PeerValidatorStore(directory);
	store.update([reportOf(NODE_B, 'b', 'v', 'w'), reportOf(NODE_C, 'c', 'v', 'w')], isMember);
	return {store, directory};
};
const describe = (store: PeerValidatorStore): string[] =>
	store.list().map(({name, hosts}) => `${name}: ${hosts!.join(' ')}`);

test("an unreachable member's validators count after a restart, until it leaves the cluster", async t => {
	const {store, directory} = createStore(t);
	await store.save();
	const restarted = new PeerValidatorStore(directory);
	t.false(restarted.update([], isMember));
	t.deepEqual(describe(restarted), ['v: b c', 'w: b c']);
	t.true(restarted.update([], node => node === NODE_B));
	t.deepEqual(describe(restarted), ['v: b', 'w: b']);
});

test("an unreachable member's validator stops counting when a node removes its own", t => {
	const {store} = createStore(t);
	store.update([reportOf(NODE_B, 'b', 'w')], isMember);
	t.deepEqual(describe(store), ['w: b c']);
	store.update([reportOf(NODE_B, 'b', 'w')], isMember, ['w']);
	t.deepEqual(describe(store), ['w: b']);
});
