/** Findings and remedies for servers with little space, unsuitable filesystems or oversized attributes. */
import test from 'ava';
import {type NodeState} from '../../../../src/membership/node-state.ts';
import {type ScrubResult} from '../../../../src/membership/scrub-result.ts';
import {computeSetId} from '../../../../src/membership/server-set.ts';
import {asObserved, doctorReport, findingCodes, onlyFinding} from '../../../support/doctor-observations.ts';
import {FILESYSTEM, SET} from '../../../support/http-node.ts';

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

test('names the files with oversized attributes, and counts those that it cannot name', t => {
	// The cast: this check reads only the count.
	const report = asObserved(doctorReport({scrub: {oversized: 2} as ScrubResult}));
	const {code, text} = onlyFinding({report, oversizedPaths: ['/etc/hekafs/f']});
	t.is(code, 'xattrs-oversized');
	t.regex(text, /^\/etc\/hekafs\/f, 1 file not named here: /);
});
