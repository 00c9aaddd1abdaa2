/** What `npm run lint` asks of the code: strict use of types, and which folder of src/ may import what (drawn in docs/ARCHITECTURE.md). */
import {readdirSync} from 'node:fs';

/** Top to bottom: a folder imports only folders that stand below it. */
const LAYERS = [
	'cli',
	'daemon',
	'doctor',
	'settings',
	'machine',
	'trust',
	'http',
	'plugins',
	'recovery',
	'scrub',
	'repair',
	'discovery',
	'heal',
	'overlay',
	'lease',
	'inotify',
	'seed',
	'history',
	'backup',
	'gluster',
	'mirror',
	'fuse',
	'journal',
	'backing',
	'keys',
	'subprocess',
	'membership',
	'posix',
	'util',
];

/** The files and subfolders of src/overlay/, top to bottom: each imports only those below it. */
const OVERLAY_LAYERS = [
	'overlay.ts',
	'mountpoint.ts',
	'serving-thread.ts',
	'filesystem.ts',
	'worker-protocol.ts',
	'handover',
	'generations',
	'shared-state.ts',
	'stages',
	'validation',
	'passthrough',
	'recorder.ts',
	'context.ts',
	'moved-directories.ts',
	'virtual',
	'reopen-handles.ts',
	'locks',
	'set-ids.ts',
	'lease-client.ts',
	'inode-resolver.ts',
	'guard.ts',
	'tables',
	'deadlines.ts',
	'mutating.ts',
	'as-caller.ts',
	'main-thread-call.ts',
];

/** Package → the folders or files of src/ that may import it. All may import `debug`. */
const HOMES = {
	'cli-progress': ['cli'],
	commander: ['cli', 'daemon', 'settings'],
	execa: ['subprocess/command.ts'],
	'fast-xml-parser': ['discovery/peer-status.ts'],
	koffi: ['posix/libc.ts'],
	leven: ['settings/config-sources.ts'],
	'lru-cache': ['backing', 'mirror', 'discovery', 'http', 'plugins'],
	msgpackr: ['history', 'journal'],
	'p-limit': ['backup', 'heal', 'history', 'journal', 'keys', 'mirror', 'plugins', 'repair', 'scrub', 'seed'],
	'prom-client': ['cluster/api/metrics.ts'],
	zod: [
		'history',
		'membership',
		'journal',
		'recovery',
		'heal',
		'http',
		'cli',
		'daemon',
		'settings',
		'repair',
		'keys',
		'trust',
		'machine',
		'scrub',
		'seed',
	],
};

const importsOnly = (files, allowed, message) => ({
	files: [files],
	rules: {
		'no-restricted-imports': [
			'error',
			{patterns: [{group: ['**', ...allowed.map(pattern => `!${pattern}`)], message}]},
		],
	},
});

const subfoldersOf = folder =>
	readdirSync(new URL(`src/${folder}`, import.meta.url), {withFileTypes: true})
		.filter(entry => entry.isDirectory())
		.map(({name}) => name);

/** @param place a folder of src/, or a file in it that is the home of a package */
const importsOf = place => {
	const [folder] = place.split('/');
	const below = LAYERS.slice(LAYERS.indexOf(folder) + 1);
	const packages = Object.keys(HOMES).filter(name =>
		[folder, place].some(home => HOMES[name].includes(home)),
	);
	return importsOnly(
		place === folder ? `src/${folder}/**` : `src/${place}`,
		[
			'./**',
			'{..,../..}/*.ts',
			...subfoldersOf(folder).map(sibling => `../${sibling}/*.ts`),
			...below.map(other => `{..,../..}/${other}/**`),
			'node:**',
			'node:*/*',
			'debug',
			...packages,
		],
		`src/${folder}/ imports only the folders below it in LAYERS, and the packages that HOMES gives it.`,
	);
};

/** Builds the import rule for one entry of OVERLAY_LAYERS. */
const overlayImportRule = (layer, index) => {
	const isFile = layer.endsWith('.ts');
	const [overlay, src] = isFile ? ['.', '..'] : ['..', '../..'];
	return importsOnly(
		`src/overlay/${isFile ? layer : `${layer}/**`}`,
		[
			...(isFile ? [] : ['./*.ts']),
			...OVERLAY_LAYERS.slice(index + 1).map(
				lower => `${overlay}/${lower.endsWith('.ts') ? lower : `${lower}/*.ts`}`,
			),
			`${src}/*.ts`,
			...LAYERS.slice(LAYERS.indexOf('overlay') + 1).map(lower => `${src}/${lower}/**`),
			'node:**',
			'node:*/*',
			'debug',
		],
		`src/overlay/${layer} imports only what is below it in OVERLAY_LAYERS and LAYERS.`,
	);
};

/** With Oxlint's category `correctness` these are typescript-eslint's set `strict-type-checked`. */
const STRICT = [
	'no-array-constructor',
	'no-case-declarations',
	'no-empty',
	'no-fallthrough',
	'no-prototype-builtins',
	'no-regex-spaces',
	'no-useless-constructor',
	'no-var',
	'prefer-const',
	'prefer-rest-params',
	'prefer-spread',
	...[
		'ban-ts-comment',
		'no-deprecated',
		'no-dynamic-delete',
		'no-empty-object-type',
		'no-explicit-any',
		'no-extraneous-class',
		'no-generated-empty-object-type',
		'no-invalid-void-type',
		'no-misused-promises',
		'no-mixed-enums',
		'no-namespace',
		'no-non-null-asserted-nullish-coalescing',
		'no-require-imports',
		'no-unnecessary-boolean-literal-compare',
		'no-unnecessary-condition',
		'no-unnecessary-template-expression',
		'no-unnecessary-type-arguments',
		'no-unnecessary-type-assertion',
		'no-unnecessary-type-constraint',
		'no-unnecessary-type-conversion',
		'no-unnecessary-type-parameters',
		'no-unsafe-argument',
		'no-unsafe-assignment',
		'no-unsafe-call',
		'no-unsafe-class-instance-assignment',
		'no-unsafe-enum-assignment',
		'no-unsafe-enum-comparison',
		'no-unsafe-function-type',
		'no-unsafe-member-access',
		'no-unsafe-return',
		'only-throw-error',
		'prefer-literal-enum-member',
		'prefer-promise-reject-errors',
		'prefer-reduce-type-parameter',
		'prefer-return-this-type',
		'related-getter-setter-pairs',
		'require-await',
		'unified-signatures',
		'use-unknown-in-catch-callback-variable',
	].map(name => `typescript/${name}`),
];

export default {
	plugins: ['typescript', 'import'],
	options: {typeAware: true, reportUnusedDisableDirectives: 'error'},
	categories: {correctness: 'error'},
	// Validators have a default export, as docs/PLUGINS.md says, and so have the files that configure tools.
	ignorePatterns: ['examples/', '/*.js'],
	rules: {
		...Object.fromEntries(STRICT.map(name => [name, 'error'])),
		'typescript/no-confusing-void-expression': ['error', {ignoreArrowShorthand: true}],
		'typescript/restrict-plus-operands': [
			'error',
			{
				allowAny: false,
				allowBoolean: false,
				allowNullish: false,
				allowNumberAndString: false,
				allowRegExp: false,
			},
		],
		'typescript/restrict-template-expressions': ['error', {allowNumber: true, allowBoolean: true}],
		'typescript/return-await': ['error', 'error-handling-correctness-only'],
		'typescript/switch-exhaustiveness-check': ['error', {considerDefaultExhaustiveForUnions: true}],
		// It takes strings with a brand for something else, and tests sort only to compare.
		'typescript/require-array-sort-compare': 'off',
		'import/no-cycle': 'error',
		'import/no-default-export': 'error',
		'no-restricted-properties': [
			'error',
			{
				object: 'process',
				property: 'exit',
				message: 'Only the two programs end the process; the rest throws.',
			},
		],
		// Functions inside are counted by themselves.
		'max-statements': ['error', 65],
	},
	// Of those that match a file the last one counts.
	overrides: [
		importsOnly('src/**', [], 'Give this folder its place in LAYERS.'),
		importsOnly(
			'src/*.ts',
			['./*.ts', 'node:**', 'node:*/*', 'debug'],
			'The files directly in src/ are for every folder, and import none.',
		),
		...[...new Set([...LAYERS, ...Object.values(HOMES).flat()])].map(importsOf),
		importsOnly('src/overlay/**', [], 'Add this file or folder to OVERLAY_LAYERS.'),
		...OVERLAY_LAYERS.map(overlayImportRule),
		importsOnly(
			'src/fuse/wire/**',
			['./*.ts'],
			'The codec turns bytes into values and back, and needs nothing for it.',
		),
		{
			files: ['src/daemon/daemon.ts', 'src/cli/hfs-config.ts', '{test,native-tests,bench}/**'],
			rules: {'no-restricted-properties': 'off'},
		},
	],
};
