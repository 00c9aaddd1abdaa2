/** What a holder's command may ask of hekafsd, and what it gets back. */
import test from 'ava';
import * as fc from 'fast-check';
import {CONTROL_ENDPOINTS, type OperationPath} from '../../../../src/cluster/api/control-endpoints.ts';
import {confineLine, confineRequest, type UnreadableFiles} from '../../../../src/grants/deployer/requests.ts';
import {type JournalRecord} from '../../../../src/store/journal/format.ts';
import {confineLogLine, logLineToJson} from '../../../../src/store/journal/log.ts';
import {assumeBytePath} from '../../../../src/system/util/byte-path.ts';
import {NODE_A} from '../../../support/http-node.ts';

const [APP, SHARED] = [assumeBytePath('t/app'), assumeBytePath('shared')];
const grant = {id: '1', name: 'ci', read: [APP, SHARED], deploy: [APP], review: [], owners: []};
const SCOPE = {grant, mountpoint: '/etc/hekafs'};

test("a holder's command reaches no further endpoint of the control socket", t => {
	const isReachable = (path: string): boolean => {
		try {
			confineRequest(SCOPE, path as OperationPath, {path: 't/app', changes: []} as never);
			return true;
		} catch {
			return false;
		}
	};
	t.is(
		Object.keys(CONTROL_ENDPOINTS).filter(isReachable).sort().join(' ').replaceAll('/v1/', ''),
		'accounts commit fleet has-hooks history hook-results log mirror-coverage past-tree peer-validators record-read validate-tree version',
	);
});

test("a holder's command asks only about its own directories", t => {
	for (const path of ['t', '.', 't/app/..', 't/apple', '/etc/hekafs/db', '/etc/passwd', 'shared/../db'])
		t.throws(() => confineRequest(SCOPE, '/v1/history', {path}), undefined, path);
	t.notThrows(() => confineRequest(SCOPE, '/v1/history', {path: '/etc/hekafs/shared/a'}));
	t.throws(() => confineRequest(SCOPE, '/v1/hook-results', {path: 'shared', timeoutMs: 1}));
	t.throws(() => confineRequest(SCOPE, '/v1/hook-results', {timeoutMs: 1}));
	t.deepEqual(confineRequest(SCOPE, '/v1/log', {within: ['db']}).within, grant.read);
	t.deepEqual(confineRequest(SCOPE, '/v1/commit', {changes: [], exclude: ['*']} as never).excluded, []);
});

test('only --read lets a holder select a private version', t => {
	const scope = {...SCOPE, grant: {...grant, read: [SHARED]}};
	const select = (path: string) =>
		confineRequest(scope, '/v1/version', {path, version: 'abcd', isPublicOnly: false});
	t.like(select('t/app/f'), {isPublicOnly: true, marksPrivate: true});
	t.like(select('shared/f'), {isPublicOnly: false, marksPrivate: true});
});

test('a holder sees the output only of hooks that watch nothing but files that it may read', async t => {
	const isShown = async (fields: object, unreadable: UnreadableFiles = 'none'): Promise<boolean> => {
		const report = {node: NODE_A, hook: 'h', result: 'failed', problem: 'OUTPUT', ...fields};
		const line = await confineLine(SCOPE, '/v1/hook-results', JSON.stringify(report), async () =>
			Promise.resolve(unreadable),
		);
		t.deepEqual(Object.keys(JSON.parse(line) as object), ['node', 'hook', 'result', 'problem']);
		return line.includes('OUTPUT');
	};
	t.true(await isShown({patterns: ['t/app/**', 'shared/*.conf']}));
	t.true(await isShown({patterns: ['**'], directories: ['t/app/web']}));
	t.false(await isShown({patterns: ['t/app/**']}, 'any'));
	t.true(await isShown({patterns: ['t/app/**']}, 'pem'));
	t.false(await isShown({patterns: ['t/app/**'], problem: 'OUTPUT MIGHAgEAMBMGByqGSM49'}, 'pem'));
	t.false(await isShown({patterns: ['**'], directories: ['t/app/web']}, 'any'));
	t.true(await isShown({result: 'unknown', directories: ['t/app/web']}, 'any'));
	t.false(await isShown({patterns: ['**'], directories: ['t/app', 'db']}));
	for (const patterns of [undefined, [], ['t/app/**', 'db/f'], ['t/*/f'], ['**'], ['t/app*/f']])
		t.false(await isShown({patterns}), String(patterns));
});

test('no line of the log shows a holder anything of other directories', async t => {
	const inside = fc.constantFrom('t/app', 't/app/f', 'shared/d/f');
	const path = fc.oneof(inside, fc.constantFrom('OUT', 't/appOUT', 't/OUT/app', 'OUT/shared/f'));
	const after = {ino: 'OUT', size: 1, mtimeSec: 1, mtimeNsec: 1, mode: 1, uid: 1, gid: 1};
	const top = fc.option(fc.oneof(path, fc.constantFrom('', 't')));
	await fc.assert(
		fc.property(path, fc.option(path), top, fc.boolean(), (from, to, noted, isDetailed) => {
			const names = to === null ? [from] : [from, to];
			const message = noted === null || noted.length < 2 || noted.includes('OUT') ? 'OUT' : 'own';
			const record: JournalRecord = {
				...{
					counter: 1,
					timeMs: 1,
					operation: 'rename',
					uid: 0,
					pid: 1,
					command: 'mv',
					errno: 0,
					writes: 0,
					bytes: 0,
				},
				path: Buffer.from(from),
				to: to === null ? null : Buffer.from(to),
				after: names.join().includes('OUT') ? after : null,
				...(noted !== null && {
					transaction: {id: message, verb: 'apply', top: noted, author: '', message, changes: 1, beforeMs: 1},
				}),
			};
			const lines = confineLogLine({kind: 'record', node: NODE_A, timeMs: 1, record}, grant.read);
			const text = JSON.stringify(lines.map(each => logLineToJson(each, {errnoName: String}, isDetailed)));
			t.notRegex(text, /OUT/);
			t.is(
				lines.length > 0,
				names.some(name => !name.includes('OUT')),
			);
			t.is(text.includes('own'), lines.length > 0 && message === 'own');
		}),
		{seed: 91, numRuns: 500},
	);
});
