/** The doctor's checks of its own machine, on temporary files. */
import * as fs from 'node:fs';
import {tmpdir} from 'node:os';
import {join} from 'node:path';
import test, {type ExecutionContext} from 'ava';
import {loadKeys} from '../../../../src/cli/doctor/check-keys.ts';
import {
	checkBrickFilesystem,
	checkFuseDevice,
	checkFuseTimeouts,
	checkOversizedXattrs,
	checkProgram,
	checkSettings,
	checkSpace,
	type MeasuredFilesystem,
	noXattrsFinding,
	runCheck,
	staleMountFinding,
} from '../../../../src/cli/doctor/check-machine.ts';
import {type Finding} from '../../../../src/cli/doctor/finding.ts';
import {explainNoReport} from '../../../../src/cli/doctor/observe-daemon.ts';
import {type NodeState} from '../../../../src/membership/node-state.ts';
import {type ScrubResult} from '../../../../src/membership/scrub-result.ts';
import {HekafsError} from '../../../../src/system/errors.ts';
import {asObserved, asUnobserved, doctorReport, HEALTHY} from '../../../support/doctor-observations.ts';

const makeDirectory = (t: ExecutionContext): string => {
	const directory = fs.realpathSync(fs.mkdtempSync(join(tmpdir(), 'hekafs-doctor-')));
	t.teardown(() => fs.rmSync(directory, {recursive: true}));
	return directory;
};

/** Returns each finding as `CODE: COMMAND`, one per line. */
const summarize = async (findings: Iterable<Finding> | AsyncIterable<Finding>): Promise<string> => {
	const lines: string[] = [];
	for await (const {code, remedy} of findings) lines.push(`${code}: ${remedy.command}`);
	return lines.join('\n');
};

const DISK: MeasuredFilesystem = {
	path: '/b',
	device: '1',
	type: 'ext2/ext3',
	blockBytes: 4096,
	blocks: 5e6,
	freeBlocks: 2e6,
	inodes: 2e6,
	freeInodes: 1e6,
};

// The casts: the checks read only whether there is a brick.
const SERVER = asObserved({brick: {}} as NodeState);
const CLIENT = asObserved({brick: null} as NodeState);

test('a check that fails retains its findings, and is incomplete', async t => {
	const items = await runCheck('xattr', 'label', function* () {
		yield* checkBrickFilesystem({...DISK, type: 'btrfs'}, SERVER);
		throw new Error('broken');
	});
	t.like(items, [{code: 'brick-not-durable'}, {check: 'xattr', text: 'label: broken'}]);
});

test('explains the FUSE request timeouts and how to disable them', t => {
	const check = (backend: 'gluster' | 'local', defaultS: number, maxS: number) =>
		[...checkFuseTimeouts({self: {...HEALTHY.self, backend}}, {defaultS, maxS})][0];
	const {code, text, remedy} = check('gluster', 15, 0)!;
	t.is(code, 'fuse-time-limit');
	t.regex(text, /^fs\.fuse\.default_request_timeout = 15: .*private GlusterFS mount/);
	t.notRegex(text, /lock/);
	t.is(
		remedy.command,
		'sysctl -w fs.fuse.default_request_timeout=0 fs.fuse.max_request_timeout=0 && hfs_config remount',
	);
	t.regex(check('gluster', 0, 60)!.text, /private GlusterFS mount.*lock/);
	t.is(check('local', 15, 0), undefined);
	const local = check('local', 15, 60)!;
	t.notRegex(`${local.text}${local.remedy.command}`, /GlusterFS|remount/);
});

test('comments out an invalid line of the configuration file, but not other invalid settings', async t => {
	const file = join(makeDirectory(t), 'my conf');
	fs.writeFileSync(file, '\n\nx = 1\n');
	t.is(
		await summarize(checkSettings(HEALTHY, {HEKAFS_CONFIG: file})),
		`config-invalid: sed -i '3s/^/# /' '${file}' && hekafsd --check-config`,
	);
	const env = {HEKAFS_CONFIG: '/dev/null'};
	t.is(
		await summarize(checkSettings(HEALTHY, {...env, HEKAFS_RUNN: '1'})),
		'config-invalid: hekafsd --check-config',
	);
	t.is(await summarize(checkSettings({state: asUnobserved('not JSON')}, env)), 'state-invalid: null');
});

test('recreates a missing or unusable /dev/fuse', async t => {
	const device = join(makeDirectory(t), 'fuse');
	t.regex(
		await summarize(checkFuseDevice(device)),
		/^fuse-missing: modprobe -q fuse; \[ -c \S+ \] \|\| mknod/,
	);
	fs.writeFileSync(device, '');
	t.regex(await summarize(checkFuseDevice(device)), /rm -f /);
	t.is(await summarize(checkFuseDevice('/dev/null')), '');
});

test('scales the free-space threshold with the disk size, and offers to delete rotated logs', async t => {
	const check = async (changes: Partial<MeasuredFilesystem>, log?: string): Promise<string> =>
		summarize(checkSpace('state', {...DISK, blockBytes: 1, blocks: 2e10, freeBlocks: 1e10, ...changes}, log));
	t.regex(await check({freeBlocks: 3e8}), /^disk-full: du /);
	t.is(await check({blocks: 1e13, freeBlocks: 2e9}), '');
	t.regex(await check({blocks: 1e8, freeBlocks: 3e7}), /^disk-full/);
	t.is(await check({blocks: 2e7, freeBlocks: 1.5e7}), '');
	t.regex(await check({freeBlocks: 0}, "/it's"), /^disk-full: rm -f -- '\/it'\\''s'\/\*\.log\.1; du /);
	t.regex(await check({freeInodes: 10}), /^inodes-full: du .*--inodes/);
	t.is(await check({freeInodes: 0, inodes: 0}), '', 'the filesystem does not count inodes');
});

test('reports missing, shadowed and untested GlusterFS programs', async t => {
	const [first, second] = [makeDirectory(t), makeDirectory(t)];
	const install = (directory: string, version: string): void =>
		fs.writeFileSync(join(directory, 'glustertest'), `#!/bin/sh\necho glusterfs ${version}`, {mode: 0o755});
	const check = async (hasApt = true): Promise<string> =>
		summarize(checkProgram('glustertest', `${first}:${second}`, hasApt));
	t.is(await check(), 'program-missing: null');
	t.is(await summarize(checkProgram('openssl', first, true)), 'openssl-missing: apt-get install -y openssl');
	for (const tested of ['10.3', '11.1']) {
		install(first, tested);
		t.is(await check(), '', `Debian has ${tested}`);
	}
	install(first, '9.2');
	t.regex(await check(), /^glusterfs-untested: for v in 11\.1 10\.3; do apt-get install /);
	t.is(await check(false), 'glusterfs-untested: null');
	install(second, '10.3');
	t.is(await check(), `glusterfs-shadowed: mv ${first}/glustertest ${first}/glustertest.aside; hash -r`);
});

test('starts a stopped hekafsd, and kills an unresponsive one first', t => {
	const [absent, timeout] = [
		new HekafsError('HEKAFS_NOT_RUNNING', 'x'),
		new HekafsError('HEKAFS_TIMEOUT', 'x'),
	];
	for (const [error, changes, pid, code, command] of [
		[absent, {}, undefined, 'hekafsd-down', 'hekafsd --daemonize'],
		[absent, {units: ['hekafsd']}, undefined, 'hekafsd-down', 'systemctl restart hekafsd'],
		[absent, {}, 9, 'hekafsd-unresponsive', 'kill -KILL 9; hekafsd --daemonize'],
		[timeout, {}, undefined, 'hekafsd-unresponsive', 'hekafsd --daemonize'],
		[timeout, {runIsDefault: false}, 9, 'hekafsd-unresponsive', null],
	] as const)
		t.like(explainNoReport(error, {...HEALTHY.self, ...changes}, pid), {code, remedy: {command}});
	t.deepEqual(explainNoReport(new Error('x'), HEALTHY.self), {check: 'hekafsd', text: 'x'});
});

test('an exposed key is restricted, and rotated if hekafsd runs', async t => {
	const state = makeDirectory(t);
	const file = join(state, 'node.pem');
	fs.writeFileSync(file, '');
	fs.chmodSync(file, 0o640);
	const restrict = `chown root ${file} && chmod 600 ${file}`;
	t.is((await loadKeys(state, HEALTHY)).item?.remedy.command, `${restrict} && hfs_config rotate-key`);
	t.is((await loadKeys(state, {...HEALTHY, report: asUnobserved('x')})).item?.remedy.command, restrict);
});

test('warns of btrfs and of ext4 with small blocks, but only on a config server', async t => {
	for (const [changes, expected] of [
		[{}, ''],
		[{type: 'btrfs'}, 'brick-not-durable: null'],
		[{blockBytes: 1024}, 'brick-blocks-small: null'],
		[{type: 'xfs', blockBytes: 1024}, ''],
	] as const) {
		t.is(await summarize(checkBrickFilesystem({...DISK, ...changes}, SERVER)), expected);
		t.is(await summarize(checkBrickFilesystem({...DISK, ...changes}, CLIENT)), '');
	}
});

test('advises to unmount a filesystem without xattrs only if it is known to be empty', async t => {
	const path = makeDirectory(t);
	const advise = async (directory: string, isMount: boolean): Promise<string | null> =>
		(await noXattrsFinding({...DISK, path: directory}, isMount)).remedy.command;
	t.is(await advise(path, true), `umount ${path}`);
	t.is(await advise(path, false), null);
	t.is(await advise(join(path, 'unreadable'), true), null);
	fs.writeFileSync(join(path, '.hidden'), '');
	t.is(await advise(path, true), null);
});

test('unmounts a stale mount and kills its process', t => {
	t.is(staleMountFinding('/m', null).remedy.command, 'umount -l /m');
	t.is(staleMountFinding('/m', 12).remedy.command, 'umount -l /m; kill 12');
});

test('counts the files with oversized attributes that it cannot name', async t => {
	// The cast: this check reads only the count.
	const report = asObserved(doctorReport({scrub: {oversized: 2} as ScrubResult}));
	const [finding] = await runCheck('xattr', '', () =>
		checkOversizedXattrs({...HEALTHY, report}, makeDirectory(t)),
	);
	t.regex(finding!.text, /^2 files not named here: /);
});
