/** For which paths a bulk reader may use the mirror. */
import test from 'ava';
import {createGateBuffer, Gate} from '../../../../src/membership/gate.ts';
import {type Generation} from '../../../../src/membership/ids.ts';
import {compileCoverage} from '../../../../src/store/lease/coverage.ts';
import {Leases} from '../../../../src/store/lease/leases.ts';
import {createLeaseBuffer, LeaseTable} from '../../../../src/store/lease/table.ts';
import {type Backing} from '../../../../src/system/backing/backing.ts';
import {assumeBytePath, type BytePath} from '../../../../src/system/util/byte-path.ts';
import {TaskRunner} from '../../../../src/system/util/tasks.ts';
import {createMemoryWriter, LONG_MS, MemoryWritersVolume, scopeOf} from '../../../support/memory-writers.ts';

test('a coverage omits announced scopes and journaled paths, and everything after a move or during a heal', async t => {
	const volume = new MemoryWritersVolume();
	const {clock} = volume;
	const [writer, reader] = [createMemoryWriter(volume), createMemoryWriter(volume)];
	const gate = new Gate(createGateBuffer(), () => 0);
	const view = {
		state: 'open',
		generation: 1 as Generation,
		epoch: 1,
		degraded: false,
		unhealed: false,
	} as const;
	gate.set(view);
	const unapplied: BytePath[] = [];
	// Cast: `bindWriters` ignores it.
	const backing = {} as Backing;
	const leases = new Leases({
		node: 'reader',
		table: new LeaseTable(createLeaseBuffer(), clock.now),
		gate,
		tasks: new TaskRunner(clock, text => t.fail(text)),
		bindWriters: () => reader.directory,
		mount: () => ({generation: 1, backingFor: () => backing}),
		mirror: {setBasis: () => undefined, catchUp: () => () => true, listOutdatedPaths: () => unapplied},
		announcements: reader.announcements,
		recall: {wait: async () => Promise.resolve()},
		recordOpenFiles: () => [],
		flushJournal: async () => Promise.resolve(true),
		history: {clock, flush: async () => Promise.resolve(true)},
		onAbandoned: async () => Promise.resolve(),
		readJournals: async () => Promise.resolve(void unapplied.push(...volume.journal.splice(0))),
		log: text => t.fail(text),
	});
	const listCovered = async (): Promise<string> => {
		const {covers} = compileCoverage({
			directory: '',
			...(await clock.settled(leases.readCoverage(), LONG_MS)),
		});
		return ['d/f', 'e', 'e/f', 'e/g'].map(assumeBytePath).filter(covers).join(' ');
	};
	t.is(await listCovered(), 'd/f e e/f e/g');
	gate.set({...view, unhealed: true});
	t.is(await listCovered(), '');
	gate.set(view);
	await writer.hold(scopeOf('d'));
	t.is(await listCovered(), 'e e/f e/g');
	// A writer flushes its journal and withdraws just before the listing.
	reader.directory.once.set('list', async () => Promise.resolve(volume.journal.push(assumeBytePath('e/f'))));
	t.is(await listCovered(), 'e/g');
	volume.stamps.moveStamp++;
	t.is(await listCovered(), '');
});
