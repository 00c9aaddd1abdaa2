/** Findings and remedies for servers with bad disks, bad links, damaged replicas or little space. */
import test from 'ava';
import {type NodeState} from '../../../../src/membership/node-state.ts';
import {type Reason} from '../../../../src/membership/reason.ts';
import {reasonFor} from '../../../../src/membership/reasons.ts';
import {type ScrubResult} from '../../../../src/membership/scrub-result.ts';
import {computeSetId} from '../../../../src/membership/server-set.ts';
import {
	asObserved,
	doctorReport,
	findingCodes,
	onlyFinding,
	withReasons,
} from '../../../support/doctor-observations.ts';
import {FILESYSTEM, SET} from '../../../support/http-node.ts';

const diagnoseReason = (reason: Reason) => onlyFinding(withReasons(reason));

test('tells a brick withdrawn for its disk from one withdrawn for its link', t => {
	t.like(
		diagnoseReason(reasonFor.brickWithdrawn('the disk of /srv/b is read-only', 'disk-failing', 10_000)),
		{
			code: 'disk-failing',
			remedy: {command: 'dmesg | tail -n 30'},
		},
	);
	t.like(diagnoseReason(reasonFor.brickWithdrawn('it keeps dropping out', 'link-failing', 10_000)), {
		code: 'brick-down',
		remedy: {command: 'ip -s link'},
	});
});

test('advises by what a disk lacks: quota or inodes', t => {
	const {code, remedy} = diagnoseReason(reasonFor.brickWithdrawn('over quota', 'quota-exceeded', 10_000));
	t.deepEqual([code, remedy.command], ['quota-exceeded', null]);
	t.regex(remedy.text, /^Raise the quota/);
	t.regex(diagnoseReason(reasonFor.brickWithoutInodes('/srv/b')).remedy.command!, /--inodes/);
});

test('advises a scrub for replicas that differ', t => {
	const reason = reasonFor.replicasDiffer({unrepaired: 1, undecided: 1}, []);
	t.is(diagnoseReason(reason).remedy.command, 'hfs_config scrub');
});

test('names the server whose disk is nearly full', t => {
	const server = SET.servers[1]!;
	t.like(diagnoseReason(reasonFor.diskFull(server)), {code: 'disk-full', remedy: {on: server.address}});
	t.like(diagnoseReason(reasonFor.noSpace(SET.servers)), {code: 'no-space', remedy: {on: null}});
});

test('warns of a disk that is low on space', t => {
	const space = {level: 'low', freeBytes: 100 << 20, freeInodes: null} as const;
	const {code, text} = onlyFinding({report: asObserved(doctorReport({space}))});
	t.is(code, 'disk-low');
	t.regex(text, /100 MiB free/);
});

test('warns of btrfs and small ext4 blocks only on a config server', t => {
	const xattr = asObserved({
		path: '/srv/bricks',
		trusted: true,
		type: 'btrfs',
		blockBytes: 4096,
		emptyMount: false,
	});
	const state: NodeState = {
		format: 2,
		filesystemId: FILESYSTEM,
		set: SET,
		closed: 0,
		pending: null,
		brick: {directory: '/srv/bricks/b', port: 24_100, setId: computeSetId(SET)},
		founding: false,
		retired: null,
	};
	t.is(onlyFinding({xattr, state: asObserved(state)}).code, 'brick-not-durable');
	t.deepEqual(findingCodes({xattr}), []);
	const small = asObserved({
		path: '/b',
		trusted: true,
		type: 'ext2/ext3',
		blockBytes: 1024,
		emptyMount: false,
	});
	t.is(onlyFinding({xattr: small, state: asObserved(state)}).code, 'brick-blocks-small');
	t.deepEqual(findingCodes({xattr: small}), []);
});

test('points to the commands that name stalled and reverted files', t => {
	t.is(diagnoseReason({code: 'heal-stalled', text: '', remedy: ''}).remedy.command, 'hfs_config plan');
	t.is(diagnoseReason(reasonFor.writeReverted(2)).remedy.command, 'hfs_config status');
});

test('names the files with oversized attributes, and counts those that it cannot name', t => {
	// The cast: this check reads only the count.
	const report = asObserved(doctorReport({scrub: {oversized: 2} as ScrubResult}));
	const {code, text} = onlyFinding({report, oversizedPaths: ['/etc/hekafs/f']});
	t.is(code, 'xattrs-oversized');
	t.regex(text, /^\/etc\/hekafs\/f, 1 file not named here: /);
});
