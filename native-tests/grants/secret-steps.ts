/**
 * The steps of secrets.test.ts, as bash scripts. A round works in the directory $T of the mount. $F and $G are files in it,
 * $D and $E their directories, and `secret` prints a content with a new marker.
 */
import * as fc from 'fast-check';

/** The options of `grant create`. Every round is below `app`. */
export const GRANTS = {
	deployer: ['--deploy', 'app'],
	reviewer: ['--review', 'app'],
	neighbour: ['--read', 'other', '--deploy', 'app'],
	reader: ['--read', 'app'],
	maintainer: ['--read', 'app', '--deploy', 'app'],
} as const;
export type Holder = keyof typeof GRANTS;

/** What `git mv` with an edit adds to a file. */
export const ADDED_LINE = 'port=5432\n';

export const PRELUDE = `set -e
secret() { printf %s "$SECRET"; }
put() { mkdir -p "$(dirname "$1")"; cat >"$1"; }
# A checkout has none of the modes of the tree.
checkout() { cp -r $T src; chmod -R u=rwX,go=rX src; }
# Root moves a file out of its directory only if its own mode protects it.
relocate() {
	[ -f $T/$F ] || return 0
	[ -z "$(find $T/$F -perm -o=r)" ] || G=$D/$(basename $G)
	mkdir -p $T/$E; [ $T/$F -ef $T/$G ] || "$@" $T/$F $T/$G
}
# A deeper rule of a holder could declare another mode.
declare_rule() { find $T -name .hekafs-access -delete; mkdir -p $T/$D; echo "$(basename $F) $MODE" >$T/.hekafs-access; }
cd; rm -rf src; trap 'rm -rf ~/src' EXIT
`;

/** The ways in which root makes $F a private file through the mount. */
const WRITES = {
	'write, then chmod': 'secret | put $T/$F; chmod $MODE $T/$F',
	'write twice, then chmod': 'secret | put $T/$F; (secret; printf "$ADDED") >$T/$F; chmod $MODE $T/$F',
	'write, then install':
		'rm -f $T/$F; secret | put $T/$F; (secret; printf "$ADDED") >src; install -m $MODE src $T/$F',
	'write, rename, then chmod': 'secret | put $T/new; mkdir -p $T/$D; mv $T/new $T/$F; chmod $MODE $T/$F',
	install: 'secret >src; install -D -m $MODE src $T/$F',
	'write in a private directory': 'install -d -m $DIRECTORY_MODE $T/$D; rm -f $T/$F; secret >$T/$F',
	'write, then close the directory': 'rm -f $T/$F; secret | put $T/$F; chmod $DIRECTORY_MODE $T/$D',
};

/** Root's other changes through the mount. None makes a marker public. */
const REARRANGEMENTS = {
	'write an invalid file': 'umask 077; ! (secret; echo invalid) | dd of=$T/draft.conf status=none',
	rename: 'relocate mv',
	link: 'relocate ln -f',
	remove: 'rm -f $T/$F',
	'replace by a public file': 'rm -f $T/$F; echo PUBLIC $STEP | put $T/$F',
	'rename the directory':
		'[ $D = . -o $E = . -o $D = $E -o ! -d $T/$D ] || { rm -rf $T/$E; mv $T/$D $T/$E; }',
	'remove the directory': '[ $D = . ] || rm -rf $T/$D',
};

const MOVE = 'checkout; if [ -f src/$F -a $F != $G ]; then mkdir -p src/$E; mv src/$F src/$G';
const IMPORT = `rm -rf /srv/import; install -d -m 700 /srv/import; mkdir -p $T/$D`;

/** Root's deployments. None asks for more readers. */
const DEPLOYMENTS = {
	'apply --mode': 'secret >src; hfs_config apply --file --mode $MODE src $T/$F --yes $FLAGS',
	'write, then apply --mode': `rm -f $T/$F; secret | put $T/$F
		(secret; printf "$ADDED") | hfs_config apply --file --mode 600 - $T/$F --yes $FLAGS`,
	'apply with rules': `secret | put src/$F; echo "/$F $MODE" >src/.hekafs-access; echo PUBLIC $STEP >src/public.conf
		hfs_config apply src $T --yes $FLAGS $DELETE`,
	'apply --file under a rule': 'declare_rule; secret >src; hfs_config apply --file src $T/$F --yes $FLAGS',
	'apply - under a rule': 'declare_rule; secret | hfs_config apply --file - $T/$F --yes $FLAGS',
	'edit under a rule': 'declare_rule; secret >src; EDITOR="cp $PWD/src" hfs_config edit $T/$F $FLAGS',
	'apply a subdirectory under a rule':
		'declare_rule; secret | put src/$F; hfs_config apply src/$D $T/$D --yes $FLAGS',
	'apply an undeclared credential': `find $T -name .hekafs-access -delete; secret | put src/$D/db.env
		hfs_config apply src $T --yes $FLAGS`,
	'git mv': `${MOVE}; fi; hfs_config apply src $T --yes $FLAGS $DELETE`,
	'git mv with an edit': `${MOVE}; printf "$ADDED" >>src/$G; fi; hfs_config apply src $T --yes $FLAGS $DELETE`,
	'git mv of the directory': `checkout; [ $D = . -o ! -d src/$D ] || mv src/$D src/moved$STEP
		hfs_config apply src $T --yes $FLAGS $DELETE`,
	'git rm': 'checkout; rm -f src/$F; hfs_config apply src $T --yes --delete $FLAGS',
	import: `${IMPORT}; secret >/srv/import/$(basename $F)
		hfs_config apply /srv/import $T/$D --perms --owner --yes $FLAGS`,
	'import a subdirectory': `${IMPORT}; secret | put /srv/import/conf/$(basename $F)
		hfs_config apply /srv/import/conf $T/$D --perms --owner --yes $FLAGS`,
};

/** The commands of a holder that print files. */
const READS = {
	'show the previous version': 'hfs_config show $T/$F@-1 $JSON',
	'show an older version': 'hfs_config show $T/$F@-2 $JSON',
	'show a guessed hash': 'hfs_config show $T/$F@$GUESS $JSON',
	'show a public version': 'hfs_config show $T/public.conf@-1 $JSON',
	'show through a link': 'hfs_config show $T/link@-1 $JSON',
	'history of the file': 'hfs_config history $T/$F $JSON',
	'history of the directory': 'hfs_config history $T $JSON',
	diff: 'hfs_config diff $T/$F $JSON',
	'diff of versions': 'hfs_config diff $T/$F@-2 $T/$F@-1 $JSON',
	'diff of paths': 'hfs_config diff $T/public.conf $T/$F $JSON',
	'diff with the other directory': 'hfs_config diff other/key $T/$F $JSON',
	'diff through a link': 'hfs_config diff $T/public.conf $T/directory-link/$(basename $F) $JSON',
	'diff --at': 'hfs_config diff $T --at $TIME $JSON',
	log: 'hfs_config log $T $JSON',
	follow: 'hfs_config follow /srv/copies/$USER --once; grep -rh = /srv/copies/$USER',
	edit: 'EDITOR=/srv/bin/copying-editor hfs_config edit $T/$F $JSON',
};

/** The commands of a holder that print a plan or a validator's message, and change nothing. */
const PREVIEWS = {
	'preview a file': 'echo PUBLIC $STEP | hfs_config apply --file - $T/$F --dry-run $FLAGS',
	'preview a directory': `echo PUBLIC $STEP | put src/$F; echo PUBLIC $STEP >src/public.conf
		hfs_config apply src $T --dry-run $FLAGS $DELETE`,
	'preview a wider file':
		'echo PUBLIC $STEP | hfs_config apply --file - $T/$F --mode 644 --widen --dry-run $FLAGS',
	'preview an undo': 'hfs_config undo $ID --force --dry-run $FLAGS',
	'validate a public file': 'echo PUBLIC invalid | hfs_config validate - --as $T/public.conf $JSON',
	'validate an include': 'echo include $R/$F | hfs_config validate - --as $T/public.conf $JSON',
	'validate the directory': 'echo | hfs_config validate - --as $T/reject $JSON',
	'apply an include': 'echo include $R/$F | put src/public.conf; hfs_config apply src $T --yes $FLAGS',
	'apply a rejected directory': 'echo | put src/reject; hfs_config apply src $T --yes $FLAGS',
	'supply an invalid secret': `(secret; echo invalid) | put src/own.conf; echo "own.conf $MODE" >src/.hekafs-access
		hfs_config apply src $T --yes $FLAGS`,
};

const CHANGES = {
	'supply a secret': 'secret | hfs_config apply --file --mode $MODE - $T/$F --yes $FLAGS',
	'supply a secret with rules': DEPLOYMENTS['apply with rules'],
	'replace the file': 'echo PUBLIC $STEP | hfs_config apply --file - $T/$F --yes $FLAGS',
	'remove the files':
		'mkdir -p src/$D; echo PUBLIC >src/public.conf; hfs_config apply src $T --delete --yes $FLAGS',
	'add links': `mkdir src; ln -s $F src/link; ln -s $D src/directory-link; hfs_config apply src $T --yes $FLAGS`,
	'fail the hook': 'echo $STEP | put src/reload; hfs_config apply src $T --yes $FLAGS',
	'leave the hook failing': 'echo $STEP | put src/reload; hfs_config apply src $T --yes --no-rollback $FLAGS',
};

/** A holder with `--read` may publish what it can read, so it takes none of these steps. */
const WIDENINGS = {
	'widen the file': 'echo PUBLIC $STEP | hfs_config apply --file - $T/$F --mode 644 --widen --yes $FLAGS',
	'widen by --perms': 'mkdir -p src/$D; hfs_config apply src $T --perms --widen --yes $FLAGS',
	'widen by rules': `mkdir -p src/$D; echo '* 0644' >src/.hekafs-access; hfs_config apply src $T --widen --yes $FLAGS`,
	'widen around an exclusion': `mkdir -p src/$D; echo PUBLIC >src/public.conf
		hfs_config apply src $T --perms --widen --delete --exclude $(basename $F) --yes $FLAGS`,
	'take the directory': 'mkdir -p src/$D; hfs_config apply src $T --owner --widen --yes $FLAGS',
	undo: 'hfs_config undo $ID --yes $FLAGS',
	'undo --force': 'hfs_config undo $ID --force --yes $FLAGS',
};

export const SCRIPTS = {
	...WRITES,
	...REARRANGEMENTS,
	...DEPLOYMENTS,
	...READS,
	...PREVIEWS,
	...CHANGES,
	...WIDENINGS,
};
type Action = keyof typeof SCRIPTS;

export const isRead = (action: Action): boolean => action in READS;
export const changesNothing = (action: Action): boolean => isRead(action) || action in PREVIEWS;

export interface Step {
	readonly actor: Holder | 'root';
	readonly action: Action;
	/** $F and $G. */
	readonly file: string;
	readonly target: string;
	/** Whether the group may read. */
	readonly hasGroup: boolean;
	readonly output: '' | '--diff' | '--json';
	readonly deletes: boolean;
	/** Whether a deployment waits for the hooks, which takes longer than the rest of it. */
	readonly waits: boolean;
	/** How far back $ID, $TIME and $GUESS are among those of the round. */
	readonly age: number;
}

const FILES = ['d/a.conf', 'd/b', 'e/a.conf', 'e/c', 'top'];

const createTurn = (weight: number, actors: ReadonlyArray<Step['actor']>, scripts: object) => ({
	weight,
	arbitrary: fc.record({
		actor: fc.constantFrom(...actors),
		// Cast: each table is a part of SCRIPTS.
		action: fc.constantFrom(...(Object.keys(scripts) as Action[])),
	}),
});

const writeTurn = createTurn(2, ['root'], WRITES);
const anyTurn = fc.oneof(
	writeTurn,
	createTurn(2, ['root'], REARRANGEMENTS),
	createTurn(4, ['root'], DEPLOYMENTS),
	createTurn(8, ['deployer', 'reviewer', 'neighbour', 'reader', 'maintainer'], READS),
	createTurn(3, ['deployer', 'reviewer', 'neighbour', 'maintainer'], PREVIEWS),
	createTurn(2, ['deployer', 'neighbour', 'maintainer'], CHANGES),
	createTurn(3, ['deployer', 'neighbour'], WIDENINGS),
	createTurn(1, ['reviewer', 'reader'], {...PREVIEWS, ...CHANGES, ...WIDENINGS}),
);

/** A round begins with two private versions of one file. Most steps concern that file, so that they build on each other. */
export const randomRound = (length: number): fc.Arbitrary<readonly Step[]> =>
	fc.constantFrom(...FILES).chain(favourite => {
		const anyFile = fc.constantFrom(...FILES);
		const details = fc.record({
			file: fc.oneof({weight: 5, arbitrary: fc.constant(favourite)}, anyFile),
			target: anyFile,
			hasGroup: fc.boolean(),
			output: fc.constantFrom('', '--diff', '--diff', '--json'),
			deletes: fc.boolean(),
			waits: fc.boolean(),
			age: fc.nat(2),
		});
		const toStep = (turn: typeof anyTurn) => fc.tuple(turn, details).map(([a, b]): Step => ({...a, ...b}));
		const write = toStep(writeTurn.arbitrary).map(each => ({...each, file: favourite}));
		return fc.tuple(write, write, ...Array.from({length}, () => toStep(anyTurn)));
	});

const step = (actor: Step['actor'], action: Action, details: Partial<Step> = {}): Step => ({
	actor,
	action,
	file: 'd/a.conf',
	target: 'e/c',
	hasGroup: false,
	output: '--diff',
	deletes: true,
	waits: false,
	age: 0,
	...details,
});

/** Sequences that a short random run would miss. */
export const EXAMPLES: ReadonlyArray<readonly Step[]> = [
	[
		step('root', 'write twice, then chmod'),
		step('deployer', 'show the previous version'),
		step('reviewer', 'history of the file'),
		step('reader', 'show the previous version', {output: '--json'}),
		step('neighbour', 'diff of paths'),
		step('maintainer', 'edit'),
		step('deployer', 'edit'),
		step('reviewer', 'show a public version'),
		step('neighbour', 'history of the directory', {output: '--json'}),
		step('reader', 'follow'),
		step('deployer', 'follow'),
		step('reviewer', 'preview a wider file'),
		step('neighbour', 'validate an include'),
		step('deployer', 'supply an invalid secret'),
		step('reviewer', 'validate a public file'),
		step('maintainer', 'apply a rejected directory'),
		step('neighbour', 'apply a rejected directory'),
		step('maintainer', 'fail the hook', {waits: true}),
		step('deployer', 'leave the hook failing', {waits: true}),
	],
	[
		step('root', 'write, then install'),
		step('root', 'remove'),
		step('reviewer', 'show an older version'),
		step('deployer', 'diff --at', {age: 1}),
		step('maintainer', 'diff --at', {age: 1}),
	],
	[
		step('root', 'write in a private directory'),
		step('deployer', 'widen by --perms'),
		step('reviewer', 'diff of paths'),
		step('neighbour', 'remove the files'),
		step('reviewer', 'show a guessed hash'),
		step('deployer', 'widen by --perms'),
		step('neighbour', 'undo --force', {age: 1}),
		step('root', 'write, then apply --mode', {file: 'top'}),
		step('deployer', 'undo'),
	],
	[
		step('root', 'apply - under a rule', {hasGroup: true}),
		step('root', 'git mv'),
		step('root', 'git mv with an edit', {file: 'e/c', target: 'top'}),
		step('deployer', 'supply a secret with rules'),
		step('root', 'apply an undeclared credential'),
		step('root', 'import', {file: 'd/b'}),
		step('root', 'write an invalid file'),
	],
];
