/** Which server is asked to heal removed names, and when none is. */
import test from 'ava';
import {type Reason} from '../../../src/membership/reason.ts';
import {reasonFor} from '../../../src/membership/reasons.ts';
import {type StatusReport} from '../../../src/membership/report.ts';
import {RemovedNameHealer, type RemovedNameHealerOptions} from '../../../src/repair/removed-names/healer.ts';
import {type RemovedNames, removedNamesSchema} from '../../../src/repair/removed-names/protocol.ts';
import {HekafsError} from '../../../src/system/errors.ts';
import {assumeBytePath} from '../../../src/system/util/byte-path.ts';
import {makeNodeReport, serverOf, setOf, uuidOf, uuids} from '../../support/sets.ts';

const SET = setOf(1, [1, 2, 3]);
const SERVER_DOWN = reasonFor.serverDown(serverOf(3));
const reportOf = (n: number, ...reasons: Reason[]): StatusReport => makeNodeReport(n, SET, {reasons});

/** Returns the requests of node 4, each as its receiver, its directory and the number of names. */
const listRequests = async (
	up: number[],
	reports: StatusReport[],
	paths: string[],
	{error, hasProbe = true}: {readonly error?: Error; readonly hasProbe?: boolean} = {},
) => {
	const requests: unknown[] = [];
	const current = {set: SET, up: async () => Promise.resolve(uuids(...up))};
	// Cast: only the handler needs the rest of a mount.
	const node = {self: uuidOf(4), current, connectedServers: hasProbe ? uuids(...up) : undefined};
	await new RemovedNameHealer({
		node: node as RemovedNameHealerOptions['node'],
		journal: {writing: async () => Promise.resolve(undefined)},
		onRepaired: async () => Promise.resolve(),
		listReports: () => reports,
		client: {
			async send(peer, _path, request) {
				const {directory, names} = removedNamesSchema.parse(request);
				requests.push([peer, directory, names.length]);
				return error === undefined ? {} : Promise.reject(error);
			},
		},
	}).heal(paths.map(path => ({path: assumeBytePath(path)})));
	return requests;
};

test('asks a connected server that reaches all bricks, in batches for each directory', async t => {
	const paths = ['top', ...Array.from({length: 21}, (_, i) => `d/${i}`)];
	const reports = [reportOf(3), reportOf(1, SERVER_DOWN), reportOf(2, reasonFor.healsPending(1))];
	t.deepEqual(await listRequests([1, 2], reports, paths), [
		[uuidOf(2), '', 1],
		[uuidOf(2), 'd', 20],
		[uuidOf(2), 'd', 1],
	]);
});

test('sends nothing if this node reaches all bricks, or no server does', async t => {
	t.deepEqual(await listRequests([1, 2, 3], [reportOf(1)], ['f']), []);
	t.deepEqual(await listRequests([1, 2], [reportOf(1, SERVER_DOWN), reportOf(2, SERVER_DOWN)], ['f']), []);
});

test('asks the mount for its bricks if the probe has timed out', async t => {
	const reports = [reportOf(3), reportOf(2)];
	t.deepEqual(await listRequests([1, 2], reports, ['f'], {hasProbe: false}), [[uuidOf(2), '', 1]]);
});

test('tries the next server after a failure, and does not reject', async t => {
	const error = new HekafsError('HEKAFS_PEER_UNREACHABLE', 'h1 is unreachable');
	t.deepEqual(await listRequests([1, 2], [reportOf(1), reportOf(2)], ['a/f', 'b/f'], {error}), [
		[uuidOf(1), 'a', 1],
		[uuidOf(2), 'a', 1],
	]);
});

test('the server removes a file that has returned, unless a client has changed it since', async t => {
	const file = {ino: '0123456789abcdef', size: 1, mtimeSec: 1, mtimeNsec: 1, mode: 0o100644, uid: 0, gid: 0};
	const listEvents = async (found: typeof file): Promise<string[]> => {
		const events: string[] = [];
		const files = {
			states: async () => Promise.resolve([found]),
			removeIfSame: async () => Promise.resolve(events.push('removed') > 0),
		};
		const healer: RemovedNameHealer = new RemovedNameHealer({
			node: {
				self: uuidOf(4),
				current: {set: SET},
				connectedServers: uuids(1, 2),
				probe: {kind: 'seen', view: {up: uuids(1, 2, 3)}},
			},
			journal: {writing: async (write: (given: unknown) => Promise<unknown>) => write(files)},
			listReports: () => [reportOf(1)],
			client: {send: async (_peer: unknown, _path: unknown, request: RemovedNames) => healer.handle(request)},
			onRepaired: async () => Promise.resolve(events.push('published')),
			// Cast: one object is both nodes, with only the fields that they use.
		} as unknown as RemovedNameHealerOptions);
		await healer.heal([{path: assumeBytePath('d/f'), file}]);
		return events;
	};
	t.deepEqual(await listEvents(file), ['removed', 'published']);
	t.deepEqual(await listEvents({...file, mtimeNsec: 2}), []);
	t.deepEqual(await listEvents({...file, ino: 'fedcba9876543210'}), []);
});
