/** Bugs that the data plane's schedules must detect. Each removes one protection from the real code. */
import {rmSync} from 'node:fs';
import {isBarrier, LEASE_MARGIN_MS, LEASE_MS} from '../../src/store/lease/protocol.ts';
import {type WritersDirectory} from '../../src/store/lease/writers-directory.ts';
import {wrap} from './planted-bugs.ts';
import {type StoreBug} from './simulated-data-run.ts';
import {type SimulatedStore} from './simulated-store.ts';

/** Makes a node read the journals only after a listing or a new mtime. */
const readOnlyAfterTouch = ({mount}: SimulatedStore): void => {
	let [mayRead, lastTimes] = [false, ''];
	wrap(mount.backingFor('journal'), 'call', call => async (...args) => {
		const [name] = args;
		// Cast: `readTails` returns one chunk for each of up to four journals.
		if (name === 'readTails' && !mayRead) return Array.from({length: 4}, () => Buffer.alloc(0)) as never;
		const result = await call(...args).catch((error: unknown) => {
			lastTimes = '';
			throw error;
		});
		if (name === 'readTimes')
			[mayRead, lastTimes] = [JSON.stringify(result) !== lastTimes, JSON.stringify(result)];
		else if (name.startsWith('list')) mayRead = true;
		return result;
	});
};

/** Replaces some operations on the writers' directory for one user of the mount. */
const overrideWriters = (
	{mount}: SimulatedStore,
	user: 'lease' | 'barrier',
	override: (writers: WritersDirectory) => Partial<WritersDirectory>,
): void => {
	const backing = mount.backingFor(user);
	const {writers} = backing;
	const get = (target: object, name: string | symbol): unknown =>
		Reflect.get(target, name) ?? Reflect.get(writers, name);
	Object.assign(backing, {writers: new Proxy(override(writers), {get})});
};

export const STORE_BUGS = {
	'the kernel caches a file beyond the end of the lease': ({table}) =>
		wrap(table, 'check', check => (...args) => {
			const lease = check(...args);
			return {...lease, endMs: lease.endMs + LEASE_MS};
		}),
	'an announcement sets no new version': store =>
		overrideWriters(store, 'lease', writers => ({
			setNewVersion: async needsScan => (needsScan ? writers.setNewVersion(true) : undefined),
		})),
	'a writer withdraws before its records are in the journal': ({journal}) => {
		journal.writePending = async () => Promise.resolve(true);
	},
	'the proof does not read the journals': ({journal}) => {
		journal.readToEnd = async () => Promise.resolve();
	},
	'a node does not poll the journal of a periodic writer': readOnlyAfterTouch,
	"a dead writer's announcement is removed without a scan stamp": store =>
		overrideWriters(store, 'lease', writers => ({setNewVersion: async () => writers.setNewVersion(false)})),
	'only a proof reads the scan stamp': ({leases}) =>
		wrap(leases, 'readBasis', readBasis => async () => ({...(await readBasis()), scanStamp: 1n})),
	'requests do not wait at a barrier': ({table}) =>
		wrap(table.barriers, 'recordListing', record => (version, atMs) => record(version, atMs, [])),
	'a transaction does not wait for the announced writers': store =>
		overrideWriters(store, 'barrier', writers => ({
			list: async () => (await writers.list()).filter(isBarrier),
		})),
	'the mirror does not wait at a barrier': ({barriers}) => {
		barriers.wait = async () => Promise.resolve();
	},
	"a writer does not wait for the other kernels' caches": ({recall}) =>
		wrap(recall, 'handle', handle => request => ({...handle(request), remainingMs: 0})),
	'a node keeps its lease when it announces a scope': ({recall, table}) =>
		wrap(recall, 'wait', wait => async cause => {
			if (cause === 'scopes') table.recall = () => ({cachedMs: 0, openingMs: 0});
			// The node's own lease is recalled before the first `await`.
			const waiting = wait(cause);
			Reflect.deleteProperty(table, 'recall');
			return waiting;
		}),
	'a check that is under way outlasts a recall': ({table, clock}) => {
		let recalledMs = 0;
		wrap(table, 'recall', recall => () => {
			recalledMs = clock.now();
			return recall();
		});
		wrap(table, 'check', check => (...args) => {
			const endMs = table.now() + LEASE_MS - LEASE_MARGIN_MS;
			const isRecalled = table.now() < recalledMs;
			const lease = check(...args);
			return isRecalled ? {...lease, source: 'lease', endMs} : lease;
		});
	},
	'a recall leaves the checks for barriers valid': ({table}) => {
		table.barriers.recall = () => undefined;
	},
	"a recall leaves the mirror's check for barriers valid": ({table}) => {
		Object.defineProperty(table.barriers, 'recalledAtMs', {value: 0});
	},
	'a node that does not reply counts as recalled': ({recallPorts}) =>
		wrap(
			recallPorts,
			'send',
			send =>
				async (...args) =>
					send(...args).catch(() => ({digest: '', remainingMs: 0})),
		),
	'a crash loses the decision': ({mount}, volume) =>
		wrap(mount, 'disconnect', disconnect => () => {
			disconnect();
			for (const id of volume.listTransactions()) rmSync(volume.locate(id, 'decision'), {force: true});
		}),
	'a new stream gets no linearizable read': ({changes}) => {
		changes.tree.confirmer.prove = async () => Promise.resolve({isComplete: true, unproved: []});
	},
	'a state is published without comparing counters': ({changes}) =>
		wrap(changes.hints, 'compare', compare => {
			let complete: Awaited<ReturnType<typeof compare>> | undefined;
			return async () => {
				const members = complete ?? (await compare());
				if (members.values().every(member => member?.isReceived)) complete = members;
				return members;
			};
		}),
} satisfies Record<string, StoreBug>;
