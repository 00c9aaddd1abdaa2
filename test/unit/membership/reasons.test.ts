import test from 'ava';
import {type Epoch} from '../../../src/membership/ids.ts';
import {parseMarker} from '../../../src/membership/marker.ts';
import {NO_CLOCK} from '../../../src/membership/brick-clock.ts';
import {reasonFor} from '../../../src/membership/reasons.ts';
import {
	formatReason,
	MAX_REASON_LENGTH,
	type Reason,
	REASON_CODES,
	type ReasonCode,
} from '../../../src/membership/reason.ts';
import {bytesOf, filesystemOf, FS, markerOf, serverOf, setOf, uuidOf, uuids} from '../../support/sets.ts';

const set = setOf(2, [1, 2]);
const samples: {readonly [Code in ReasonCode]: Reason} = {
	starting: reasonFor.starting(),
	'no-filesystem': reasonFor.noFilesystem(),
	'no-members': reasonFor.noMembers(),
	'mount-failed': reasonFor.mountFailed('glusterfs ended with 1'),
	'mount-unresponsive': reasonFor.mountSilent(2000),
	'markers-unreadable': reasonFor.markersUnreadable('ENOTCONN'),
	'marker-missing': reasonFor.markerMissing(serverOf(1), set),
	'marker-foreign': reasonFor.markerForeign(uuidOf(3), markerOf(3), set),
	'marker-invalid': reasonFor.markerInvalid('a\nb', 'it is empty'),
	'epoch-differs': reasonFor.epochDiffers('.hekafs/set', setOf(3, [1, 2, 3]), set),
	'filesystem-differs': reasonFor.filesystemDiffers('.hekafs/set', filesystemOf(2), FS),
	'two-filesystems': reasonFor.twoFilesystems(FS, {...set, filesystemId: filesystemOf(2)}),
	'no-quorum': reasonFor.tooFewServers(set, uuids(2)),
	changing: reasonFor.changing('h3 joins'),
	retired: reasonFor.retired(set),
	'brick-down': reasonFor.brickDown('port in use'),
	'server-down': reasonFor.serverDown(serverOf(2)),
	'heals-pending': reasonFor.healsPending(4),
	'split-brain': reasonFor.splitBrain(1),
	'reading-mirror': reasonFor.readingCopy(new Date(0)),
	'mirror-incomplete': reasonFor.copyNotKept('more than 256 MiB of content'),
	'peer-unreachable': reasonFor.peerUnreachable('h3', 'refused'),
	'members-unknown': reasonFor.membersUnknown('glusterd is not running'),
	'not-joined': reasonFor.notJoined('h1'),
	'peer-untrusted': reasonFor.peerUntrusted('h3', 'it does not use TLS'),
	'port-in-use': reasonFor.portInUse('port 8080 is in use by nc (process 7, uid 1000)'),
	stopping: reasonFor.stopping(),
};

for (const code of REASON_CODES) {
	test(`${code} has its code, a sentence and a remedy, on one line`, t => {
		const sample = samples[code];
		t.is(sample.code, code);
		t.true(sample.text.length > 10 && sample.remedy.length > 10);
		t.regex(sample.remedy, /`|wait/, 'a remedy names a command');
		t.regex(formatReason(sample), /^[a-z-]+\t[^\t\n\r]+\t[^\t\n\r]+$/);
	});
}

test('a reason names what it is about', t => {
	t.true(samples['marker-missing'].text.includes(`.hekafs/markers/${uuidOf(1)}`));
	t.true(samples['marker-foreign'].text.includes(uuidOf(3)));
	t.true(samples['marker-invalid'].text.includes('.hekafs/markers/a\\nb'));
	t.regex(samples['no-quorum'].text, /1 of 2 .* down: h1 /);
	t.regex(reasonFor.tooFewServers(set, uuids(1, 2)).remedy, /retire NODE/);
	t.regex(reasonFor.epochDiffers('marker x', 3 as Epoch, set).text, /epoch 3, but epoch 2/);
	// Whoever reads it later would take an age for that of the moment.
	t.regex(samples['reading-mirror'].text, /copy of 1970-01-01T00:00:00.000Z$/);
	t.regex(reasonFor.healsUnknown().text, /not known yet whether heals/);
	t.regex(reasonFor.splitBrainFound('2 of data', true).text, /2 of data$/);
});

test('a split brain asks the admin to choose only where it waits for him', t => {
	t.regex(reasonFor.splitBrainFound('2 of data', true).remedy, /^choose: `hfs_config heal --keep/);
	t.regex(reasonFor.splitBrainFound('2 of data', false).remedy, /^wait/);
});

test('the marker that the remedy writes is a valid one', t => {
	const json = /echo '(.+)' >/.exec(samples['marker-missing'].remedy)?.[1] ?? '';
	t.is(parseMarker(uuidOf(1), bytesOf(json)).kind, 'marker');
});

test('no remedy asks for a change of the server set that is refused then', t => {
	t.regex(samples['marker-missing'].remedy, /^put it back.*retire` afterwards/);
	t.regex(
		samples['two-filesystems'].remedy,
		/no config servers: stop hekafsd .*state\.json .*before all are stopped$/,
	);
	t.notRegex(samples['two-filesystems'].remedy, /retire/);
});

test('variants', t => {
	t.is(reasonFor.changing().text, 'the server set is being changed');
	t.is(reasonFor.healsUnknown().code, 'heals-pending');
	const known = {epoch: 3, at: Date.UTC(2026, 0, 2)};
	t.regex(
		reasonFor.brickOutdated({epoch: 3, at: Date.UTC(2026, 0, 1)}, known).text,
		/rolled back to 2026-01-01T.*until 2026-01-02T/,
	);
	t.regex(reasonFor.brickOutdated(NO_CLOCK, known).text, /rolled back, and/);
	t.regex(reasonFor.brickFull('/srv/brick').text, /the disk of \/srv\/brick is full/);
	const full = reasonFor.serverDown(serverOf(2), reasonFor.brickFull('/srv/brick'));
	t.regex(full.text, /the disk of \/srv\/brick is full/);
	t.regex(full.remedy, /^on h2: make room/);
	t.is(new Set(Object.values(samples).map(r => r.code)).size, REASON_CODES.length);
});

test('foreign tabs and newlines do not break the line', t => {
	t.is(formatReason({code: 'changing', text: 'a\tb\nc', remedy: 'd\re'}), 'changing\ta b c\td e');
});

test('a reason is never longer than a report admits, whatever it quotes', t => {
	const long = 'x'.repeat(MAX_REASON_LENGTH);
	const failed = reasonFor.mountFailed(long);
	t.is(failed.text.length, MAX_REASON_LENGTH);
	t.regex(failed.text, /^the configuration filesystem could not be mounted: x+…$/);
	t.is(reasonFor.serverDown(serverOf(2), {...failed, remedy: long}).remedy.length, MAX_REASON_LENGTH);
});

test('a node that has not joined is shown both commands, whatever the cause', t => {
	const revocation = {
		kind: 'revoke',
		key: '',
		node: uuidOf(1),
		cause: 'detached',
		upholds: [],
		at: '2026-01-02T03:04:05.000Z',
	} as const;
	const revoked = reasonFor.keyRevoked(revocation);
	t.regex(revoked.text, /revoked at 2026-01-02.*detached/);
	for (const {remedy} of [
		samples['not-joined'],
		reasonFor.noKeyring(set),
		reasonFor.keyRevoked(undefined),
		revoked,
	])
		t.regex(remedy, /`hfs_config token`.*`hfs_config join TOKEN`/);
});
