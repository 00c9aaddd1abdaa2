/** What `npm run lint` asks of the code: strict use of types, and which folder of src/ may import what (drawn in docs/design/ARCHITECTURE.md). */
import {readdirSync} from 'node:fs';
import {posix} from 'node:path';

/** The files and subfolders of src/overlay/, top to bottom: each imports only those below it. */
const OVERLAY_LAYERS = [
	'overlay.ts',
	'mountpoint.ts',
	'open-file-refresher.ts',
	'serving-thread.ts',
	'filesystem.ts',
	'worker-protocol.ts',
	'handover',
	'generations',
	'shared-state.ts',
	'stages',
	'validation',
	'passthrough',
	'seen-client.ts',
	'recorder.ts',
	'context.ts',
	'moved-directories.ts',
	'virtual',
	'lock-fence.ts',
	'reopen-handles.ts',
	'locks',
	'set-ids.ts',
	'known-names.ts',
	'lease-client.ts',
	'scope-resolver.ts',
	'inode-resolver.ts',
	'directory-search.ts',
	'guard.ts',
	'tables',
	'deadlines.ts',
	'mutating.ts',
	'as-caller.ts',
	'main-thread-call.ts',
];

/** The folders from top to bottom, each with the order of its parts. A file imports only from its own entry and later ones. */
const LAYERS = [
	['cli', 'cli/doctor'],
	['daemon', 'daemon/settings'],
	['migrate'],
	['follower'],
	['grants'],
	['cluster', 'cluster/identity', 'cluster/trust', 'cluster/api', 'cluster/daemon-plugins.ts'],
	[
		'repair/assemble.ts',
		'repair/brick-process.ts',
		'repair/quorum-loss',
		'repair/scrub',
		'repair',
		'repair/seed',
		'repair/brick-subprocess.ts',
	],
	['discovery'],
	['heal'],
	[...OVERLAY_LAYERS, 'inotify'].map(name => `overlay/${name}`),
	['delivery'],
	['deploy', 'deploy/plan', 'deploy/validators', 'deploy/plugins'],
	[
		'store',
		'store/watch',
		'store/hints',
		'store/transaction',
		'store/lease',
		'store/history',
		'store/backup',
		'store/tree',
		'store/mirror',
		'store/batch',
		'store/journal',
		'store/node.ts',
		'store/members.ts',
		'store/audit.ts',
		'store/availability.ts',
	],
	['gluster'],
	['fuse'],
	['membership/keys', 'membership'],
	['system/backing', 'system/subprocess', 'system/posix', 'system/util', 'system', 'system/posix/errno.ts'],
].flat();

/** Package → the folders or files of src/ that may import it. All may import `debug`. */
const HOMES = {
	'cli-progress': ['cli'],
	commander: ['cli', 'daemon'],
	execa: ['system/subprocess/command.ts'],
	'fast-xml-parser': ['discovery/peer-status.ts'],
	ignore: ['store/transaction/exclusions.ts'],
	koffi: ['system/posix/libc.ts'],
	leven: ['daemon/settings/config-sources.ts', 'deploy/plugins/header.ts'],
	liquidjs: ['delivery/render/template.ts'],
	'lru-cache': [
		'delivery',
		'cluster/api',
		'discovery',
		'deploy',
		'overlay/validation/removed-files.ts',
		'store/history/history.ts',
		'store/lease',
		'store/mirror',
		'system/backing',
	],
	msgpackr: ['migrate', 'store/batch', 'store/history', 'store/journal'],
	'p-limit': [
		'discovery/peer-validator-store.ts',
		'grants',
		'cluster',
		'repair',
		'heal',
		'follower',
		'delivery',
		'deploy',
		'store',
		'gluster/directory-heal.ts',
		'membership/keys',
	],
	'@prometheus-io/client': ['cluster/api/metrics.ts'],
	zod: [
		'cli',
		'daemon',
		'migrate',
		'grants',
		'cluster',
		'repair',
		'discovery',
		'heal',
		'delivery',
		'follower',
		'store/history',
		'store/journal',
		'membership',
	],
};

/** The files of src/ that may use timers and clocks directly. All others take a `Clock`. */
const REAL_TIME = [
	// The clocks themselves.
	'system/util/{wait,coalescing-clock,steady-clock}.ts',
	// Worker threads, and the tables that they share.
	'fuse/{serve,pool}.ts',
	'overlay/{passthrough,tables,validation}/*.ts',
	'overlay/{serving-thread,guard,recorder,inode-resolver,directory-search}.ts',
	'overlay/generations/lock-reclaim.ts',
	// The launcher and the supervision of other processes.
	'system/subprocess/*.ts',
];

const USE_CLOCK = 'Use a Clock (src/system/util/wait.ts), or a task for background work.';
const NO_EXIT = {
	object: 'process',
	property: 'exit',
	message: 'Only the two programs end the process; the rest throws.',
};
const NO_CLOCKS = [
	['performance', 'now'],
	['process', 'hrtime'],
	['AbortSignal', 'timeout'],
	['globalThis', 'setTimeout'],
	['globalThis', 'setInterval'],
].map(([object, property]) => ({object, property, message: USE_CLOCK}));
const NO_TIMERS = ['setTimeout', 'setInterval'].map(name => ({name, message: USE_CLOCK}));
/** setImmediate only yields to the event loop. */
const NO_TIMER_IMPORTS = ['node:timers', 'node:timers/promises'].map(name => ({
	name,
	allowImportNames: ['setImmediate'],
	message: USE_CLOCK,
}));

const importsOnly = (files, allowed, message) => ({
	files: [files],
	rules: {
		'no-restricted-imports': [
			'error',
			{
				paths: NO_TIMER_IMPORTS,
				patterns: [{group: ['**', ...allowed.map(pattern => `!${pattern}`)], message}],
			},
		],
	},
});

const isWithin = (path, place) => path === place || path.startsWith(`${place}/`);

/** Returns the index of the most specific entry of LAYERS that contains a path, or -1. */
const findLayer = path =>
	LAYERS.indexOf(
		LAYERS.filter(layer => isWithin(path, layer))
			.sort()
			.at(-1),
	);

const SOURCES = readdirSync(new URL('src', import.meta.url), {recursive: true}).filter(path =>
	path.endsWith('.ts'),
);
const NAMED_FILES = [...LAYERS, ...Object.values(HOMES).flat()].filter(path => path.endsWith('.ts'));
/** Patterns of files that share a rule: one for a directory, unless some of its files are named above. */
const UNITS = [
	...new Set(
		SOURCES.map(path =>
			NAMED_FILES.some(file => posix.dirname(file) === posix.dirname(path))
				? path
				: `${posix.dirname(path)}/*.ts`,
		),
	),
].map(pattern => ({pattern, layer: findLayer(pattern)}));

/** These folders get the store's changes from `store/watch/`, and know nothing of its protocol. */
const STORE_CONSUMERS = ['delivery', 'grants', 'follower'];
const STORE_INTERNALS = ['store/lease', 'store/mirror', 'store/journal', 'store/hints'];

const mayImport = (importer, unit) =>
	!STORE_CONSUMERS.some(folder => isWithin(importer, folder)) ||
	!STORE_INTERNALS.some(folder => isWithin(unit, folder));

const buildImportRule = ({pattern, layer}) => {
	const lower = UNITS.filter(unit => unit.layer >= layer && mayImport(pattern, unit.pattern)).map(unit =>
		posix.relative(posix.dirname(pattern), unit.pattern).replace(/^(?!\.)/, './'),
	);
	const packages = Object.keys(HOMES).filter(name => HOMES[name].some(home => isWithin(pattern, home)));
	return layer < 0
		? importsOnly(`src/${pattern}`, [], 'Give this file or folder its place in LAYERS.')
		: importsOnly(
				`src/${pattern}`,
				[...lower, 'node:**', 'node:*/*', 'debug', ...packages],
				`src/${LAYERS[layer]} imports only what is below it in LAYERS, and the packages that HOMES gives it. See also STORE_INTERNALS.`,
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
	// Validators have a default export, as docs/guides/PLUGINS.md says, and so have the files that configure tools.
	// The rules need types, which the CommonJS in scripts/ lacks.
	ignorePatterns: ['examples/', '/*.js', 'scripts/'],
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
		// Functions inside are counted by themselves.
		'max-statements': ['error', 65],
	},
	// Of those that match a file the last one counts.
	overrides: [
		...UNITS.map(buildImportRule),
		importsOnly(
			'src/fuse/wire/**',
			['./*.ts'],
			'The codec turns bytes into values and back, and needs nothing for it.',
		),
		{
			files: ['src/**'],
			rules: {
				'no-restricted-globals': ['error', ...NO_TIMERS],
				'no-restricted-properties': ['error', NO_EXIT, ...NO_CLOCKS],
			},
		},
		{
			files: REAL_TIME.map(pattern => `src/${pattern}`),
			rules: {'no-restricted-globals': 'off', 'no-restricted-properties': ['error', NO_EXIT]},
		},
		{
			files: ['src/daemon/daemon.ts', 'src/cli/run-program.ts'],
			rules: {'no-restricted-properties': ['error', ...NO_CLOCKS]},
		},
	],
};
