import {execFileSync, spawn, spawnSync} from 'node:child_process';
import {once} from 'node:events';
import * as fs from 'node:fs';
import {dirname} from 'node:path';
import test, {type ExecutionContext} from 'ava';
import {replaceDestination} from '../../../../src/delivery/render/destination.ts';
import {TemplateInputs} from '../../../../src/delivery/render/inputs.ts';
import {renderTemplate} from '../../../../src/delivery/render/render.ts';
import {makeScratch} from '../../../support/follower-trees.ts';

const FILES = {
	'lb/backends/b': 'two\n',
	'lb/backends/a': 'one \r \n\n',
	'lb/backends/10': 'ten',
	'lb/backends/.a.swp': '\0',
	'lb/backends/a~': 'old',
	'lb/app.json':
		'{"port": 80, "id": 12345678901234567890, "version": 1.10, "none": null, "list": [{"a": 1}, {}]}',
	'lb/part': 'part of {{ host.name }}',
	'nodes/web1/weight': '1\n',
	'nodes/web2/weight': '2\n',
};

const createTree = (t: ExecutionContext, files: Record<string, string | Buffer> = {}) => {
	const root = `${makeScratch(t)}/tree`;
	const write = (path: string, content: string | Buffer): void => {
		fs.mkdirSync(dirname(`${root}/${path}`), {recursive: true});
		fs.writeFileSync(`${root}/${path}`, content);
	};
	for (const [path, content] of Object.entries({...FILES, ...files, 'lb/t': ''})) write(path, content);
	execFileSync('chmod', ['-R', 'u=rwX,go=rX', root]);
	const render = async (template: string, options: {name?: string; timeoutMs?: number} = {}) => {
		write('lb/t', template);
		const host = {name: options.name ?? 'web1', addresses: ['192.0.2.1', '2001:db8::1']};
		return renderTemplate('lb/t', {...options, root, host});
	};
	return {root, write, render, fill: async (template: string) => (await render(template)).text};
};

test('a template sees files as values, and directories as maps and as sorted lists', async t => {
	const {fill} = createTree(t, {
		'lb/odd/__proto__': 'p',
		'lb/odd/size': 's',
		'lb/odd/next': 'n',
		'lb/odd/toLiquid': 'l',
	});
	t.is(
		await fill('{% for b in tree.lb.backends %}{{ b.name }}={{ b.value }};{% endfor %}'),
		'10=ten;a=one;b=two;',
	);
	t.is(
		await fill(
			'{{ tree.lb.backends.a }} {{ tree.lb.backends.size }} {{ tree.lb.backends | map: "name" | join: "," }}',
		),
		'one 3 10,a,b',
	);
	t.is(await fill('{{ tree.lb.odd | map: "value" | join: "" }}'), 'pnsl');
	t.is(
		await fill('{{ host.name }} {{ host.address }} {{ host.addresses | last }} {{ local.weight | plus: 1 }}'),
		'web1 192.0.2.1 2001:db8::1 2',
	);
	t.is(await fill('{% if local.off %}off{% else %}on{% endif %} {{ local.x | default: 5 }}'), 'on 5');
	t.is(await fill('{% render "./part" %}, {% include "lb/part" %}'), 'part of web1, part of web1');
	t.is(
		await fill('{% assign a = tree.lb["app.json"] | parse_json %}{{ a.port }} {{ a.id }} {{ a.version }}'),
		'80 12345678901234567890 1.10',
	);
	t.is(
		await fill(
			'{% assign x = tree.lb.backends | where: "value", "two" | first %}{% capture c %}{{ x.name }}{% endcapture %}{{ c | upcase | append: 1 }}',
		),
		'B1',
	);
});

test('a value of a template stays text', async t => {
	const text = '{{ host.name }} {% include "lb/part" %} <&> $(id) 007';
	t.is(await createTree(t, {'lb/value': text}).fill('{{ tree.lb.value }}'), text);
});

test('a template and its values may have Windows line ends and a byte order mark', async t => {
	const {fill} = createTree(t, {
		'lb/v': '\uFEFFa\r\nb\r\n',
		'lb/j': '\uFEFF{"a": 1}\r\n',
		'lb/utf16': Buffer.from('\uFEFFa', 'utf16le'),
	});
	t.is(
		await fill('\uFEFF[{{ tree.lb.v }}]\r\n{% assign j = tree.lb.j | parse_json %}{{ j.a }}'),
		'[a\nb]\n1',
	);
	await t.throwsAsync(fill('{{ tree.lb.utf16 }}'), {message: 'lb/t:1: "lb/utf16" is not text in UTF-8'});
});

test('a missing value of a template is an error with its line', async t => {
	const {fill} = createTree(t, {
		'lb/bad.json': '{"password": "hunter2",\n oops}',
		'lb/worse.json': 'hunter2',
	});
	for (const [template, problem] of Object.entries({
		'{{ tree.lb.nope }}': 'tree.lb.nope is missing',
		'{% for x in tree.lb.nope %}{% endfor %}': 'tree.lb.nope is missing',
		'{{ tree.lb }}': 'the value is a directory or a list, and not text',
		'{{ tree.lb | strip }}': 'the value is a directory or a list, and not text',
		'{{ a.none }}': 'the value is missing',
		'{{ a.none | raw }}': 'the value is missing',
		'{% echo a.none %}': 'the value is missing',
		'{% capture c %}{% echo a.none %}{% endcapture %}': 'the value is missing',
		'{{ "x" | append: a.none }}': 'the value is missing',
		'{{ a.list | map: "a" | join: "," }}': 'the value is missing',
		'{{ tree.lb.backends.a | plus: 1 }}': 'plus needs numbers',
		'{{ 1 | divided_by: 0 }}': 'the value is not a number',
		'{{ 1 | nope }}': 'undefined filter: nope',
		'{% if true %}': 'tag {% if true %} not closed',
		'{% render "lb/nope" %}': '"lb/nope" is not a file in the tree',
		'{{ tree.lb["bad.json"] | parse_json }}': 'the file is not valid JSON in its line 2',
		'{{ tree.lb["worse.json"] | parse_json }}': 'the file is not valid JSON',
		'{{ host.constructor }}': 'host.constructor is missing',
	}))
		await t.throwsAsync(
			fill(`{% assign a = tree.lb["app.json"] | parse_json %}\n${template}`),
			{code: 'HEKAFS_REJECTED', message: `lb/t:2: ${problem}`},
			template,
		);
});

test('a template follows links within the tree, and reads nothing outside it', async t => {
	const {root, write, fill, render} = createTree(t, {'../outside': 'secret', '.hekafs/edits/x': 'secret'});
	const links = {relative: '../nodes/web2', absolute: `${root}/nodes/web2`, own: '../.hekafs/local'};
	const refused = {
		up: '../../outside',
		away: `${root}/../outside`,
		other: '/etc/hostname',
		meta: '../.hekafs/edits/x',
	};
	for (const [name, target] of Object.entries({...links, ...refused, loop: 'loop'}))
		fs.symlinkSync(target, `${root}/lb/${name}`);
	t.is(
		await fill('{{ tree.lb.relative.weight }}{{ tree.lb.absolute.weight }}{{ tree.lb.own.weight }}'),
		'221',
	);
	t.like(await render('{{ tree.lb.own.weight }}', {name: 'web2'}), {
		text: '2',
		inputs: ['lb/t', 'nodes/web2/weight'],
	});
	for (const name of Object.keys(refused))
		for (const template of [`{{ tree.lb.${name} }}`, `{% include "lb/${name}" %}`])
			await t.throwsAsync(fill(template), {message: /leads out of the tree$/}, template);
	await t.throwsAsync(fill('{% include "../../outside" %}'), {message: /is not a file in the tree$/});
	await t.throwsAsync(fill('{{ tree[".hekafs"] }}'), {message: /is missing$/});
	await t.throwsAsync(fill('{{ tree.lb.loop }}'), {message: /too many symbolic links$/});
	execFileSync('mkfifo', [`${root}/lb/fifo`]);
	await t.throwsAsync(fill('{{ tree.lb.fifo }}'), {message: /neither a file nor a directory$/});
	write('lb/large', Buffer.alloc(4 * 2 ** 20 + 1, 'x'));
	await t.throwsAsync(fill('{{ tree.lb.large }}'), {message: /is larger than 4.0 MiB$/});
});

test('a template has limits on time and output', async t => {
	const {render, fill} = createTree(t, {'lb/mebibyte': 'x'.repeat(2 ** 20)});
	const loops =
		'{% assign r = (1..9999) %}{% for a in r %}{% for b in r %}{% for c in r %}{% endfor %}{% endfor %}{% endfor %}';
	await t.throwsAsync(render(loops, {timeoutMs: 100}), {code: 'HEKAFS_TIMEOUT'});
	await t.throwsAsync(fill('{% for i in (1..17) %}{{ tree.lb.mebibyte }}{% endfor %}'), {
		message: /exceeds 16.0 MiB$/,
	});
	await t.throwsAsync(fill('{% for i in (1..9999999999) %}{% endfor %}'), {message: /limit/});
	await t.throwsAsync(fill('{% include "lb/t" %}'), {code: 'HEKAFS_REJECTED'});
});

test('the result of a template is private if a file or directory that it has read is', async t => {
	const {root, render} = createTree(t);
	const isPrivate = async (template: string): Promise<boolean> => (await render(template)).isPrivate;
	fs.chmodSync(`${root}/lb/backends/a`, 0o640);
	fs.chmodSync(`${root}/nodes`, 0o750);
	fs.symlinkSync('../nodes/web1/weight', `${root}/lb/link`);
	t.false(await isPrivate('{{ tree.lb.backends.b }} {{ tree.lb.backends | map: "name" | join }}'));
	for (const template of [
		'{{ tree.lb.backends.a }}',
		'{{ local.weight }}',
		'{{ tree.lb.link }}',
		'{% include "lb/backends/a" %}',
	])
		t.true(await isPrivate(template), template);
});

test('render prints a private result only on request', t => {
	const {root, write} = createTree(t);
	write('lb/t', '{{ tree.lb.backends.b }}');
	fs.chmodSync(`${root}/lb/backends/b`, 0o600);
	const program = `${import.meta.dirname}/../../../../bin/hfs-config.js`;
	const run = (...args: string[]) =>
		spawnSync(process.execPath, [program, 'render', 'lb/t', '--root', root, ...args], {encoding: 'utf8'});
	for (const refused of [run(), run('--json')]) {
		t.is(refused.status, 6);
		t.notRegex(refused.stdout + refused.stderr, /two/);
	}
	t.like(run('--print-private'), {status: 0, stdout: 'two'});
});

test('the inputs of a template notice each change of what was read', t => {
	for (const change of [
		'echo x >lb/backends/a',
		'touch lb/backends/c',
		'mkdir nodes/web3',
		'cp -p lb/backends/a a; mv a lb/backends/a',
		'chmod 600 lb/backends/a',
	]) {
		const {root} = createTree(t);
		const inputs = new TemplateInputs(root, 'web3');
		t.truthy(inputs.find('lb/backends/a'));
		t.is(inputs.find('.hekafs/local'), undefined);
		t.true(inputs.isUnchanged());
		execFileSync('sh', ['-c', change], {cwd: root});
		t.false(inputs.isUnchanged(), change);
	}
});

test('a template never mixes two states, while another process exchanges them', async t => {
	const names = Array.from({length: 40}, (_, i) => `f${i}`);
	const {root, fill} = createTree(
		t,
		Object.fromEntries(['0', '1'].flatMap(state => names.map(name => [`states/${state}/${name}`, state]))),
	);
	fs.symlinkSync('0', `${root}/states/now`);
	// Each value is looked up through the link, by a path of its own.
	for (const name of names) fs.symlinkSync(`../states/now/${name}`, `${root}/lb/${name}`);
	const script = `const fs = require('fs'); let n = 0; console.log();
		setInterval(() => { for (const name of ${JSON.stringify(names)}) fs.writeFileSync('../next/' + name, String(n)); n++;
			fs.renameSync('states/0', '../old'); fs.renameSync('../next', 'states/0'); fs.renameSync('../old', '../next'); }, 15)`;
	fs.mkdirSync(`${root}/../next`);
	const writer = spawn(process.execPath, ['-e', script], {cwd: root, stdio: ['ignore', 'pipe', 'inherit']});
	await once(writer.stdout, 'data');
	try {
		for (let round = 0; round < 60; round++) {
			const text = await fill(names.map(name => `{{ tree.lb.${name} | default: "none" }}`).join(' '));
			t.is(new Set(text.split(' ')).size, 1, text);
		}
	} finally {
		writer.kill();
		await once(writer, 'exit');
	}
});

test("a template waits for a follower's update, and refuses files that are no release", async t => {
	const {write, render} = createTree(t, {'.hekafs/status.json': '{"release": "a", "isUpdating": true}'});
	const rendered = render('{{ local.weight }}');
	write('nodes/web1/weight', 'new');
	write('.hekafs/status.json', '{"release": "b", "isUpdating": false}');
	t.like(await rendered, {text: 'new'});
	write('.hekafs/status.json', '{"release": null, "isUpdating": false}');
	await t.throwsAsync(render('x', {timeoutMs: 50}), {message: /has no complete release$/});
});

test('a destination is replaced only by a checked result that differs', async t => {
	const directory = makeScratch(t);
	const file = `${directory}/it's.cfg`;
	const describe = () => ({text: fs.readFileSync(file, 'utf8'), mode: fs.statSync(file).mode & 0o777});
	const check = 'grep -q good "$1" || { echo not good >&2; exit 3; }';
	t.true(await replaceDestination(file, {text: 'good', isPrivate: false}, {check}));
	const {ino} = fs.statSync(file);
	t.false(await replaceDestination(file, {text: 'good', isPrivate: false}, {check}));
	await t.throwsAsync(replaceDestination(file, {text: 'bad', isPrivate: false}, {check}), {
		message: 'the check exited with 3: not good',
	});
	t.deepEqual(
		[describe(), fs.statSync(file).ino, fs.readdirSync(directory)],
		[{text: 'good', mode: 0o644}, ino, ["it's.cfg"]],
	);

	t.true(await replaceDestination(file, {text: 'good', isPrivate: true}, {}));
	t.like(describe(), {mode: 0o600});
	t.true(await replaceDestination(file, {text: 'good', isPrivate: true}, {mode: 0o640}));
	t.true(await replaceDestination(file, {text: 'other', isPrivate: false}, {}));
	t.deepEqual(describe(), {text: 'other', mode: 0o640});
	fs.symlinkSync(file, `${directory}/link`);
	await t.throwsAsync(replaceDestination(`${directory}/link`, {text: '', isPrivate: false}, {}), {
		code: 'HEKAFS_USAGE',
	});
});
