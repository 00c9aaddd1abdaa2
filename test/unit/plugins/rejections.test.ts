/** The list of recent rejections: format, withdrawal and size limits. */
import test from 'ava';
import {type Rejection, Rejections, rejectionText, TEXT_MAX_BYTES} from '../../../src/plugins/validators.ts';

const rejection = (path: string, fh?: number): Rejection => ({
	timeMs: 0,
	path: Buffer.from(path),
	validator: 'v.mjs',
	message: 'no',
	uid: 7,
	fh,
});

test('lists rejections oldest first and escapes control characters in paths', t => {
	const kept = new Rejections();
	kept.add(rejection('a'));
	kept.add(rejection('b\n\tc'));
	t.is(
		kept.text,
		'1970-01-01T00:00:00.000Z\ta\tv.mjs\tno\n1970-01-01T00:00:00.000Z\tb\\x0a\\x09c\tv.mjs\tno\n',
	);
	t.is(rejectionText(rejection('a')), 'refused a from uid 7: v.mjs: no');
});

test('keeps one rejection per handle, and withdraws it if the content is accepted later', t => {
	const kept = new Rejections();
	kept.add(rejection('a', 1));
	kept.add(rejection('b', 1));
	t.is(kept.text.split('\n').length, 2);
	t.true(kept.accepted(1));
	t.false(kept.accepted(1));
	t.is(kept.text, '');
	kept.add(rejection('c', 1));
	t.deepEqual(kept.settle(1)?.path, Buffer.from('c'));
	t.is(kept.settle(1), undefined);
	// The handle number is reused.
	t.false(kept.accepted(1));
	t.regex(kept.text, /\tc\t/);
});

test('keeps the last 100 rejections', t => {
	const kept = new Rejections();
	for (let i = 0; i < 150; i++) kept.add(rejection(`p${i}`));
	t.is(kept.text.split('\n').length, 101);
	t.true(kept.text.includes('\tp149\t') && !kept.text.includes('\tp49\t'));
});

test('limits the text size, so that long paths leave room for the other files in .hekafs', t => {
	const kept = new Rejections();
	for (let i = 0; i < 100; i++) kept.add(rejection(`${i}${'\u0002'.repeat(3000)}`));
	t.true(kept.text.length <= TEXT_MAX_BYTES);
	t.true(kept.text.includes('\t99\\x02') && kept.text.endsWith('\n'));
});
