import {readdirSync, readFileSync} from 'node:fs';
import test from 'ava';
import {
	maskJson,
	maskLine,
	maskLog,
	type MaskOptions,
	maskPlugins,
	maskSecrets,
} from '../../../../src/cli/doctor/mask.ts';
import {REPAIR_TASK} from '../../../../src/repair/split-brain/repair-schedule.ts';
import {formatRejection} from '../../../../src/deploy/validators/rejections.ts';

const OPTIONS: MaskOptions = {
	safeDirectories: ['/run/hekafs', '/var/lib/hekafs', '/var/log/hekafs'],
	dataDirectories: ['/etc/hekafs', '/var/lib/hekafs/bricks/0123456789abcdef', '/run/hekafs/gen'],
};
const HEX = '0123456789abcdef'.repeat(4);

const SECRETS: ReadonlyArray<readonly [string, string]> = [
	['x hekafs1.ab-c_d y', 'x ‹secret› y'],
	[`key ${HEX}.`, 'key ‹secret›.'],
	['password = hunter2, more', 'password = ‹secret›, more'],
	['"api_key": "abc"', '"api_key": "‹secret›"'],
	['Authorization: Bearer abc.def', 'Authorization: Bearer ‹secret›'],
	['http://user:pw@host/', 'http://user:‹secret›@host/'],
	['eyJhbGciOiJI.eyJzdWIi.abc_-1', '‹secret›'],
	['-----BEGIN PRIVATE KEY-----\nMII\n-----END PRIVATE KEY-----\nz', '‹secret›\nz'],
	['AbCdEfGhIjKlMnOpQrStUvWxYz0123456789AbCdEfGh=', '‹secret›'],
	// These are not secrets and must be preserved.
	[
		'node 11111111-1111-4111-8111-111111111111, set 0123456789abcdef',
		'node 11111111-1111-4111-8111-111111111111, set 0123456789abcdef',
	],
];
for (const [text, masked] of SECRETS)
	test(`masks secrets: ${text.slice(0, 30)}`, t => {
		t.is(maskSecrets(text), masked);
	});

const LINES: ReadonlyArray<readonly [string, string]> = [
	[
		'failed. [{path=/a b/c}, {errno=2}, {error=No such file}]',
		'failed. [{path=‹path› {errno=2} {error=No such file}',
	],
	['Path: /tenants/a b. Key: (null)', 'Path: ‹path›'],
	['open /etc/hekafs/a.conf now', 'open ‹path›'],
	['open /etc/hekafs/.hekafs/reason now', 'open /etc/hekafs/.hekafs/reason now'],
	['mounted /etc/hekafs.', 'mounted /etc/hekafs.'],
	['brick /var/lib/hekafs/bricks/0123456789abcdef: up', 'brick /var/lib/hekafs/bricks/0123456789abcdef: up'],
	['brick /var/lib/hekafs/bricks/0123456789abcdef/a', 'brick ‹path›'],
	['-f /run/hekafs/gen-1.vol -p /run/hekafs/gen-1.pid', '-f /run/hekafs/gen-1.vol -p /run/hekafs/gen-1.pid'],
	['path: /run/hekafs/x then', 'path: /run/hekafs/x then'],
	['name: tenant of ours', 'name: ‹path›'],
	['<gfid:11111111-1111-4111-8111-111111111111>/tenant', '<gfid:11111111-1111-4111-8111-111111111111>‹path›'],
	['(-->/usr/lib/x86_64-linux-gnu/libgfrpc.so.0(+0x1)', '(-->/usr/lib/x86_64-linux-gnu/libgfrpc.so.0(+0x1)'],
	['see http://h2:8080 and 3/4', 'see http://h2:8080 and 3/4'],
];
for (const [line, masked] of LINES)
	test(`masks file names: ${line}`, t => {
		t.is(maskLine(line, OPTIONS), masked);
	});

test('drops log lines without a timestamp, which may continue a file name', t => {
	const log = '[2026-01-02 03:04:05.1 +0000] I a\nrest of a name\n2026-01-02T03:04:05.000Z b\n';
	t.is(
		maskLog(log, OPTIONS, 'glusterfs'),
		'[2026-01-02 03:04:05.1 +0000] I a\n2026-01-02T03:04:05.000Z b\n(omitted 1 line without a timestamp)\n',
	);
	t.is(maskLog('[ 1.0] x\n', OPTIONS, 'kernel'), '[ 1.0] x\n');
});

test('preserves the structure of JSON values', t => {
	const value = {a: ['/t/x', 1, null], b: {c: true}};
	t.deepEqual(
		maskJson(value, text => maskLine(text, OPTIONS)),
		{a: ['‹path›', 1, null], b: {c: true}},
	);
});

const HEAD = '2026-01-02T03:04:05.000Z hekafsd: ';
const JOURNAL_HEAD = '2026-01-02T03:04:05+0000 host-1 hekafsd[12]: ';
const maskDaemonLine = (line: string): string => maskLog(`${line}\n`, OPTIONS, 'hekafsd').trimEnd();

test('masks file names in daemon log lines about rejections, plugins and repairs', t => {
	const rejection = {timeMs: 0, path: Buffer.from('acme/uid range'), validator: 'ids', message: 'acme: 7'};
	for (const head of [HEAD, JOURNAL_HEAD]) {
		t.is(
			maskDaemonLine(head + formatRejection({...rejection, uid: 0, fh: undefined})),
			`${head}refused ‹path›`,
		);
		t.is(maskDaemonLine(`${head}hook reload says: acme has no ids`), `${head}hook ‹path›`);
		t.is(
			maskDaemonLine(`${head}failed: no such file: acme/ids is gone`),
			`${head}failed: no such file: ‹path›`,
		);
		for (const line of [
			'gate refusing: config server h2 has no marker: .hekafs/markers/11111111-1111-4111-8111-111111111111 is missing',
			'step 3 of 12, closeGate: 1/2 done, see .hekafs/set.',
			'generation 2 in use, epoch 3',
		])
			t.is(maskDaemonLine(head + line), head + line);
	}
});

test('recognizes the prefix of every log call in the plugin and repair sources', t => {
	const source = new URL('../../../../../src/', import.meta.url);
	const plugins = ['deploy/', 'delivery/'].flatMap(folder =>
		readdirSync(new URL(folder, source), {encoding: 'utf8', recursive: true})
			.filter(name => name.includes('.'))
			.map(name => folder + name),
	);
	const texts = [
		...plugins,
		'repair/split-brain/repair-schedule.ts',
		'repair/split-brain/split-brain-repair.ts',
	].flatMap(file => [...readFileSync(new URL(file, source), 'utf8').matchAll(/\blog\(\s*[`'"]([^`'"]+)/g)]);
	t.true(texts.length > 15);
	for (const [, text] of texts) t.regex(maskDaemonLine(HEAD + text!), /^\S+ hekafsd: [a-z ]+ ‹path›$/, text);
	t.regex(maskDaemonLine(`${HEAD}cannot ${REPAIR_TASK}: acme`), / ‹path›$/);
});

test('retains only names and counters in a plugin report', t => {
	const patterns = ['acme/*'];
	const at = '2026-01-02T03:04:05.000Z';
	const counts = {accepted: 1, refused: 2, failed: 0};
	const hook = {name: 'reload', state: 'failing', succeeded: 0, failed: 1, last: null} as const;
	const masked = maskPlugins({
		validators: [{name: 'ids', patterns, failing: false, ...counts}],
		hooks: [
			{...hook, patterns, lastError: {at, message: 'acme'}},
			{...hook, patterns, lastError: null},
		],
		problems: [{name: 'old', problem: 'acme'}],
	});
	t.deepEqual(masked, {
		validators: [{name: 'ids', patterns: 1, failing: false, ...counts}],
		hooks: [
			{...hook, patterns: 1, lastError: {at}},
			{...hook, patterns: 1, lastError: null},
		],
		problems: [{name: 'old'}],
	});
});
