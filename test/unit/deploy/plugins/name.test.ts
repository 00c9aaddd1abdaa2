import test from 'ava';
import {toPluginName, toPluginPath} from '../../../../src/deploy/plugins/name.ts';

test("a plugin's name is printable, and identifies its file", t => {
	for (const [file, name] of [
		[String.raw`grün \n.sh`, String.raw`grün \n.sh`],
		['a\t\u202Eb', String.raw`a\x09\xe2\x80\xaeb`],
		[String.raw`a\x09`, String.raw`a\x5cx09`],
		['\\\t', String.raw`\\x09`],
	] as const) {
		t.is(toPluginName(file), name);
		t.is(toPluginPath('/plugins', name), `/plugins/${file}`);
	}
});
