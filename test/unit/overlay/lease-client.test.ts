/** A worker's checks for a lease, and its handling of changes that were not announced throughout. */
import * as fs from 'node:fs';
import {tmpdir} from 'node:os';
import {join} from 'node:path';
import test, {type ExecutionContext} from 'ava';
import {createLeaseBuffer, LeaseTable, type ReadSource} from '../../../src/store/lease/table.ts';
import {LeaseClient} from '../../../src/overlay/lease-client.ts';
import {mirrorGeneration} from '../../../src/overlay/tables/current-root.ts';
import {Errno} from '../../../src/system/posix/errno.ts';

const setUp = (t: ExecutionContext) => {
	const directory = fs.mkdtempSync(join(tmpdir(), 'hekafs-lease-'));
	const fd = fs.openSync(directory, 'r');
	t.teardown(() => fs.rmSync(directory, {recursive: true}));
	t.teardown(() => fs.closeSync(fd));
	const add = (name: string): void => void fs.mkdirSync(join(directory, 'writers', name), {recursive: true});
	// By the table's clock every lease has ended, so each `acquire` makes a check.
	const table = new LeaseTable(createLeaseBuffer(), () => Number.MAX_SAFE_INTEGER);
	const log: string[] = [];
	const [gate, root] = [{isHealed: true, healEpoch: 1}, {generation: 1}];
	const results: Record<string, 0 | Errno> = {};
	const hooks = {duringCheck: (): unknown => undefined};
	const client = new LeaseClient({
		table,
		gate,
		root,
		resolver: {
			inMetadataDirectory(_generation, use) {
				hooks.duringCheck();
				return use(fd);
			},
		},
		channel: {
			post: ({kind}) => void log.push(`post ${kind}`),
			call({kind}) {
				log.push(kind);
				if (kind === 'announce' && results[kind] === undefined) table.beginAnnouncement(Infinity);
				return results[kind] ?? 0;
			},
		},
	});
	/** Returns the source, and the requests to the main thread. */
	const acquire = (): [ReadSource, ...string[]] => [client.acquire(), ...log.splice(0)];
	/** Returns the result of a change, and its steps. */
	const change = (during: () => number = () => 0): unknown[] => {
		const run = (): number => client.announce(1) || (log.push('change') && during());
		return [client.change(run, () => void log.push('undo')), ...log.splice(0)];
	};
	return {add, table, gate, root, results, hooks, acquire, change};
};

test("grants a lease unless another node's announcement exists", t => {
	const {add, table, acquire} = setUp(t);
	t.deepEqual(acquire(), ['uncached', 'post prove'], 'the main thread creates the directory');
	add('');
	t.deepEqual(acquire(), ['lease', 'post prove']);
	add('first');
	t.deepEqual(acquire(), ['uncached', 'post blocked']);
	table.beginAnnouncement(Infinity);
	t.deepEqual(acquire(), ['lease'], "it is this node's own");
	add('second');
	t.deepEqual(acquire(), ['uncached', 'post blocked']);
});

test('does not count an announcement as its own if the period ended during the check', t => {
	const {add, table, hooks, acquire} = setUp(t);
	add('other');
	table.beginAnnouncement(Infinity);
	hooks.duringCheck = () => table.endAnnouncementIfIdle(0);
	t.is(acquire()[0], 'uncached');
});

test('uses the mirror only in the proved heal epoch, and has no lease while unhealed or unmounted', t => {
	const {add, table, gate, root, acquire} = setUp(t);
	add('');
	const recordCheck = table.recordCheck.bind(table);
	table.recordCheck = check => {
		table.setMirrorVersion(check.version);
		table.recordCheck = recordCheck;
		return recordCheck(check);
	};
	t.deepEqual([acquire(), acquire()], [['mirror'], ['mirror']]);
	gate.isHealed = false;
	t.deepEqual(acquire(), ['uncached']);
	Object.assign(gate, {isHealed: true, healEpoch: 2});
	t.deepEqual(acquire(), ['lease', 'post prove']);
	for (root.generation of [0, mirrorGeneration(1)]) t.deepEqual(acquire(), ['uncached']);
});

test('announces once for a burst, and holds the announcement during each change', t => {
	const {table, change} = setUp(t);
	t.deepEqual(change(), [0, 'announce', 'change']);
	t.deepEqual(
		change(() => Number(table.endAnnouncementIfIdle(0))),
		[0, 'change'],
	);
});

test('invalidates before the reply if the announcement expired during the change', t => {
	const {table, change} = setUp(t);
	const expire = (): number => Number(!table.extendAnnouncement(0));
	t.deepEqual(change(expire), [0, 'announce', 'change', 'invalidate']);
	const expireAndRenew = (): number => {
		table.beginAnnouncement(Infinity);
		return 0;
	};
	t.deepEqual(change(expireAndRenew), [0, 'announce', 'change', 'invalidate']);
});

test('changes without an announcement on a full disk, and fails with EIO if it cannot invalidate', t => {
	const {results, change} = setUp(t);
	results['announce'] = Errno.EIO;
	t.deepEqual(change(), [0, 'announce', 'change', 'invalidate']);
	t.deepEqual(
		change(() => Errno.ENOSPC),
		[Errno.ENOSPC, 'announce', 'change', 'post invalidate'],
	);
	results['invalidate'] = Errno.ENOTCONN;
	t.deepEqual(change(), [Errno.EIO, 'announce', 'change', 'invalidate', 'undo']);
	results['announce'] = Errno.ENOTCONN;
	t.deepEqual(change(), [Errno.ENOTCONN, 'announce'], 'no change is attempted without the mount');
});
