/** Which names are looked up after a heal, and when. */
import test from 'ava';
import {type ControllerState} from '../../../../src/heal/controller-state.ts';
import {NewNameHealer} from '../../../../src/repair/after-heal/new-names.ts';
import {packContents} from '../../../../src/store/journal/contents.ts';
import {type JournalRecord} from '../../../../src/store/journal/format.ts';
import {type Journal} from '../../../../src/store/journal/journal.ts';
import {assumeBytePath} from '../../../../src/system/util/byte-path.ts';
import {setOf, uuidOf, uuids} from '../../../support/sets.ts';

const SET = setOf(1, [1, 2, 3]);
const NOTE = {id: '', verb: '', top: '', author: '', message: '', changes: 2, beforeMs: 0};
const PACKED_LINK = {
	path: assumeBytePath('new/link'),
	parent: '',
	after: {ino: '', size: 1, mtimeSec: 0, mtimeNsec: 0, mode: 0o120777, uid: 0, gid: 0},
};

const recordOf = (operation: string, path: string, to?: string): JournalRecord =>
	({
		operation,
		errno: 0,
		path: Buffer.from(path),
		to: to === undefined ? null : Buffer.from(to),
	}) as unknown as JournalRecord; // Cast: the healer reads only these fields of a record.

test("looks up a client's own new names once, after its mount has reconnected to all bricks", async t => {
	const lookedUp: string[] = [];
	const gate = {isHealed: true};
	const view = {up: uuids(1, 2)};
	const files = {states: async (paths: string[]) => Promise.resolve(lookedUp.push(...paths))};
	const healer = new NewNameHealer(
		// Cast: a real state needs a mount, and the healer reads only these fields.
		{self: uuidOf(4), ports: {gate}, probe: {kind: 'seen', view}} as unknown as ControllerState,
		// Cast: on a client, the healer calls only `writing`.
		{writing: async (write: (given: unknown) => Promise<unknown>) => write(files)} as unknown as Journal,
	);
	healer.trackRecords(uuidOf(4), [recordOf('rename', 'a', 'while healed')]);
	gate.isHealed = false;
	healer.trackRecords(uuidOf(1), [recordOf('rename', 'a', 'by another node')]);
	healer.trackRecords(uuidOf(4), [
		recordOf('create', 'created'),
		recordOf('rename', 'a', 'renamed'),
		recordOf('link', 'a', 'linked'),
		recordOf('symlink', 'symlink'),
		{...recordOf('create', 'new/file'), transaction: NOTE, contents: packContents([PACKED_LINK])},
	]);
	await healer.heal(SET);
	t.deepEqual(lookedUp, []);
	view.up = uuids(1, 2, 3);
	for (let i = 0; i < 2; i++) await healer.heal(SET);
	t.deepEqual(lookedUp, ['renamed', 'linked', 'symlink', 'new/link']);
});
