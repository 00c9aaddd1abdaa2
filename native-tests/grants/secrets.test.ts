/**
 * Plants markers in private files, runs the steps of secret-steps.ts as root and under each kind of grant, and looks for the
 * markers wherever they must not be.
 */
import {hash} from 'node:crypto';
import {dirname, resolve} from 'node:path';
import {type ExecutionContext} from 'ava';
import * as fc from 'fast-check';
import {ADMIN_ENV, createAdmin} from '../support/cluster/admin.ts';
import {type Cluster, ROOT, runHfsConfig} from '../support/cluster/cluster.ts';
import {sharedCluster} from '../support/cluster/shared-cluster.ts';
import {type Host} from '../support/lab/lab-host.ts';
import {repositoryPath} from '../support/programs.ts';
import {LAB, nativeTest} from '../support/requirements.ts';
import {bySize} from '../support/size.ts';
import {
	ADDED_LINE,
	changesNothing,
	EXAMPLES,
	GRANTS,
	type Holder,
	isRead,
	PRELUDE,
	randomRound,
	SCRIPTS,
	type Step,
} from './secret-steps.ts';

const SEED = Number(process.env['HEKAFS_SEED'] ?? 97);
const ROUNDS = bySize({small: 1, full: 50});
const STEPS = bySize({small: 15, full: 20});
const oneServer = sharedCluster(1, 1);

// Cast: Object.keys loses the type.
const HOLDERS = Object.keys(GRANTS) as Holder[];
type User = Holder | 'nobody';

/** A marker begins with its kind: root's in `app`, root's in `other`, or supplied by a holder. */
const KINDS = ['MARKERofROOT', 'MARKERofOTHER', 'MARKERofCI'] as const;
type Kind = (typeof KINDS)[number];
const READABLE: Readonly<Record<Step['actor'] | User, readonly Kind[]>> = {
	root: KINDS,
	reader: ['MARKERofROOT', 'MARKERofCI'],
	maintainer: ['MARKERofROOT', 'MARKERofCI'],
	neighbour: ['MARKERofOTHER'],
	deployer: [],
	reviewer: [],
	nobody: [],
};
const listForbidden = (user: keyof typeof READABLE): Kind[] =>
	KINDS.filter(kind => !READABLE[user].includes(kind));

/** Returns a text, and the part of its base64 that does not depend on its neighbours, at each alignment. */
const listEncodings = (text: string): string[] => [
	text,
	...[0, 1, 2].map(skip => btoa(text.slice(skip)).slice(0, Math.floor((text.length - skip) / 3) * 4)),
];

const QUOTE = `quote() { echo "QUOTE $(tr '\\n' ' ')"; exit 1; }`;
/** Each quotes files when it fails, as a careless program does. */
const PLUGINS = {
	'validator syntax': `# hekafs-paths: app/**/*.conf
text=$(cat)
case $text in
*invalid*) echo "$text" | quote ;;
include*) cat "$HEKAFS_ROOT/\${text#include }" | quote ;;
esac`,
	'validator site': `# hekafs-paths: app/*/
[ ! -e "${ROOT}/$1reject" ] || grep -rhs password= "${ROOT}/$1" ${ROOT}/other | quote`,
	'hook reload': `# hekafs-paths: app/*/reload
# hekafs-delay: 0
[ -z "$(find ${ROOT}/app -name reload)" ] || grep -rh password= ${ROOT}/app | quote`,
};

/** The lab shares the temporary directories with the machine, so the host gets its own. $1 is the clone. */
const SETUP = `mkdir -p /srv/build; mount --bind "$1" /srv/build
for each in /tmp /var/tmp /dev/shm; do mount -t tmpfs tmpfs $each; done
# hekafsd has inherited the TMPDIR of run-tests.
[ -e "\${TMPDIR:-/tmp}" ] || install -d -m 1777 "$TMPDIR"
[ -e "$1/package.json" ] || { mkdir -p "$1"; mount --bind /srv/build "$1"; }
shift; id=4000; chmod 700 ${ADMIN_ENV.HOME}; mkdir -p /srv/copies /srv/users ${ROOT}/app ${ROOT}/other
for name; do
	id=$((id + 1)); echo "$name:x:$id:$id::/srv/users/$name:/bin/sh" >>/etc/passwd; echo "$name:x:$id:" >>/etc/group
	install -d -o $id -g $id -m 700 /srv/users/$name; install -d -o $id -g $id /srv/copies/$name
done
printf '#!/bin/sh\\ncp "$1" ~/edited; touch "$1"; echo "QUOTE $(tr "\\\\n" " " <"$1")"\\n' >/srv/bin/copying-editor
chmod 755 /srv/bin/copying-editor`;

/** Root lists the files, because a user can also read those in a directory that it cannot list. */
const SEARCH = `clone=$1 user=$2; shift 2
find ${ROOT} /run/hekafs /var/lib/hekafs /var/log /tmp /var/tmp /dev/shm /srv/copies /srv/users -ignore_readdir_race \\
	-path "$clone" -prune -o -type f -print0 |
	setpriv --reuid $user --regid $(id -g $user) --clear-groups xargs -0 grep -aoHsF "$@"
true`;

/** Every failure must have one of these reasons. */
const REFUSALS = {
	'a private file': /may not read the private file|is not in the history, or is private/,
	'a wider directory': /more access to a directory with private files/,
	'a private version': /access for all users to a private version/,
	'an undeclared credential': /their mode is not declared/,
	'an import': /than its original, which is in the private directory/,
	'another right': /the grant \w+ may not (read|deploy|review|follow)/,
	'a validator': /rejects that version|rejected by|"result": ?"rejected"/,
	'a hook': /reload: failed|"result": ?"failed"/,
};
/** Random steps also name what does not exist, or make other mistakes. */
const MISTAKES = [
	/no history of|earlier version|is not in the history|the log has no change|exists neither now nor at that time/,
	/changed since \w{12}\.|it conflicts with a later change|set its former owner and mode by hand/,
	/would give group or others more access|would show files in \S+ to more users|: the owner \d+:\d+/,
];

/** A run without one of these has proved too little. */
const EVIDENCE = [
	...Object.keys(REFUSALS).map(reason => `refused for ${reason}`),
	'root deployed',
	'deployer deployed',
	'neighbour deployed',
	'reader got a secret',
	'maintainer got a secret',
	'a validator quoted a secret',
	'a hook quoted a secret',
	'a public file was shown',
	'a public file was in a plan',
	'a public file was in a message',
	'a search found a public file',
];

interface HolderCommand {
	readonly step: Step;
	readonly startMs: number;
	readonly endMs: number;
	readonly gotSecret: boolean;
}

interface Round {
	readonly path: string;
	transcript: string;
	/** The values for $ID, $TIME and $GUESS, oldest first. */
	readonly ids: string[];
	readonly times: string[];
	readonly guesses: string[];
}

class Trial {
	readonly counts = new Map<string, number>();
	readonly #t: ExecutionContext;
	readonly #host: Host;
	readonly #credentials = new Map<string, string>();
	/** The beginnings of the SHA-256 of each private content, as `history` abbreviates them. */
	readonly #hashes = new Map<Kind, string[]>(KINDS.map(kind => [kind, []]));
	readonly #commands: HolderCommand[] = [];
	#serial = 0;
	#round: Round = {path: '', transcript: '', ids: [], times: [], guesses: []};

	constructor(t: ExecutionContext, host: Host) {
		this.#t = t;
		this.#host = host;
	}

	async setUp(cluster: Cluster): Promise<void> {
		const host = this.#host;
		await createAdmin(host, '/srv/build');
		await host.shell(`set -e\n${SETUP}`, [resolve(repositoryPath), ...HOLDERS]);
		await host.shell(`umask 077; cat >${ROOT}/other/key`, [], {input: this.#createSecret('MARKERofOTHER')});
		const installed = Object.entries(PLUGINS).map(async ([title, script]) => {
			const file = title.replace('validator ', '').replace('hook ', 'hooks.d/');
			const input = `#!/bin/sh\n${script.replace(/^(?!#)/m, () => `${QUOTE}\n`)}\n`;
			await host.shell('cat >/run/plugin$$; install -D /run/plugin$$ /etc/hekafs.d/$1', [file], {input});
			await cluster.daemon(host).waitForOutput(new RegExp(`${title} loaded`));
		});
		const granted = HOLDERS.map(async name => {
			const input = await runHfsConfig(host, 'grant', 'create', name, ...GRANTS[name]);
			this.#credentials.set(name, (await host.hfs(['grant', 'redeem'], {input})).stdout);
		});
		await Promise.all([...installed, ...granted]);
	}

	/** Steps that change nothing run at once, one for each holder, and beside the search of the files. */
	async runRound(steps: readonly Step[]): Promise<void> {
		const path = `app/round${++this.#serial}`;
		await this.#host.shell(
			`cd ${ROOT}; rm -rf app/*; mkdir $1; echo PUBLIC 1 >$1/public.conf; echo PUBLIC 2 >$1/public.conf`,
			[path],
		);
		this.#round = {path, transcript: '', ids: [], times: [new Date().toISOString()], guesses: []};
		const running = new Map<string, Promise<void>>();
		const finish = async (): Promise<void> => {
			await Promise.all(running.values());
			running.clear();
		};
		for (const step of steps) {
			if (!changesNothing(step.action) || running.has(step.actor)) await finish();
			running.set(step.actor, this.#run(step));
			if (changesNothing(step.action)) continue;
			await finish();
			this.#round.times.push(new Date().toISOString());
			await this.#searchFiles('nobody');
		}
		await finish();
		await Promise.all([
			...(['nobody', ...HOLDERS] as const).map(async user => this.#searchFiles(user)),
			this.#searchPort(),
		]);
	}

	/** An entry belongs to the command during which it was written, because each holder runs one at a time. */
	async checkAuditLog(): Promise<void> {
		const entries = (await runHfsConfig(this.#host, 'log', '--json'))
			.trim()
			.split('\n')
			// Cast: the format of `log --json`.
			.map(line => JSON.parse(line) as {kind: string; time: string; author: string})
			.filter(({kind}) => kind === 'read');
		const followers = new Set<string>();
		for (const {step, startMs, endMs, gotSecret} of this.#commands) {
			const {length} = entries.filter(
				({author, time}) =>
					author.startsWith(`grant:${step.actor} `) &&
					Date.parse(time) >= startMs &&
					Date.parse(time) <= endMs,
			);
			const what = `the audit entries of ${JSON.stringify(step)}`;
			if (READABLE[step.actor].length === 0) this.#t.is(length, 0, what);
			else if (step.action === 'follow') {
				// A follower gets one entry a day.
				if (followers.has(step.actor)) this.#t.is(length, 0, what);
				else this.#t.true(length === 1 || (length === 0 && !gotSecret), what);
				if (length > 0) followers.add(step.actor);
			} else if (gotSecret) this.#t.is(length, 1, what);
			// A private file need not have a marker.
			else this.#t.true(length <= 1, what);
		}
	}

	#count(event: string, hasOccurred = true): void {
		if (hasOccurred) this.counts.set(event, (this.counts.get(event) ?? 0) + 1);
	}

	/** Neither its name nor its format marks the content as a credential. */
	#createSecret(kind: Kind): string {
		const content = `user=app\nhost=db.example.com\npassword=${kind}${hash('sha1', String(++this.#serial))}\n`;
		for (const edits of [0, 1, 2])
			this.#hashes.get(kind)!.push(hash('sha256', content + ADDED_LINE.repeat(edits)).slice(0, 8));
		return content;
	}

	#listTraces(kinds: readonly Kind[]): string[] {
		return kinds.flatMap(kind => [...listEncodings(kind), ...this.#hashes.get(kind)!]);
	}

	#requireAbsent(traces: readonly string[], text: string, where: string): void {
		const found = traces.filter(trace => text.includes(trace));
		this.#t.deepEqual(
			found,
			[],
			`${where}, with the seed ${SEED}:\n${text}\nafter:\n${this.#round.transcript}`,
		);
	}

	async #run(step: Step): Promise<void> {
		const [{actor, action, file, target, hasGroup, output, age}, round] = [step, this.#round];
		const secret = this.#createSecret(actor === 'root' ? 'MARKERofROOT' : 'MARKERofCI');
		const recall = (list: readonly string[]): string => list.at(-1 - age) ?? list[0] ?? '0'.repeat(12);
		const env = {
			...ADMIN_ENV,
			...(actor !== 'root' && {
				HOME: `/srv/users/${actor}`,
				USER: actor,
				HEKAFS_GRANT: this.#credentials.get(actor)!,
			}),
			TMPDIR: '/tmp',
			R: round.path,
			T: `${ROOT}/${round.path}`,
			F: file,
			G: target,
			D: dirname(file),
			E: dirname(target),
			MODE: hasGroup ? '0640' : '0600',
			DIRECTORY_MODE: hasGroup ? '0750' : '0700',
			FLAGS: step.waits ? output : `${output} --no-wait`,
			JSON: output === '--json' ? output : '',
			DELETE: step.deletes ? '--delete' : '',
			ID: recall(round.ids),
			TIME: recall(round.times),
			GUESS: recall(round.guesses),
			STEP: String(this.#serial),
			SECRET: secret,
			ADDED: ADDED_LINE,
		};
		if (SCRIPTS[action].includes('secret')) round.guesses.push(hash('sha256', secret).slice(0, 6));
		const asActor = ['setpriv', '--reuid', actor, '--regid', actor, '--clear-groups'];
		const startMs = Date.now();
		const {exitCode, stdout, stderr} = await this.#host.exec(
			[...asActor, 'bash', '-c', `umask 022; ${PRELUDE}${SCRIPTS[action]}`],
			{env, timeoutMs: 120_000},
		);
		const [endMs, text] = [Date.now(), stdout + stderr];
		round.transcript += `${JSON.stringify(step)} exited with ${exitCode}\n${text}\n`;
		const id = changesNothing(action) ? undefined : /(?:hfs_config undo |"id": ")(\w{12})/.exec(stdout)?.[1];
		if (id !== undefined) round.ids.push(id);

		this.#requireAbsent(this.#listTraces(listForbidden(actor)), text, `the output of ${actor}`);
		const markers = KINDS.flatMap(listEncodings);
		// A plugin's message may quote a file to a user who may read it. A plan may not.
		if (!isRead(action))
			this.#requireAbsent(markers, text.replaceAll(/QUOTE[^"\n]*/g, ''), `a plan of ${actor}`);
		const gotSecret = markers.some(marker => text.includes(marker));
		if (actor !== 'root') this.#commands.push({step, startMs, endMs, gotSecret});

		const reason = Object.entries(REFUSALS).find(([, pattern]) => pattern.test(text))?.[0];
		if (exitCode === 0) this.#count(`${actor} deployed`, id !== undefined);
		else if (reason === undefined)
			this.#t.true(
				MISTAKES.some(pattern => pattern.test(text)),
				`an unexpected failure:\n${round.transcript}`,
			);
		else this.#count(`refused for ${reason}`);
		this.#count(`${actor} got a secret`, gotSecret && isRead(action));
		this.#count(`${reason} quoted a secret`, gotSecret && reason !== undefined);
		if (READABLE[actor].includes('MARKERofROOT')) return;
		this.#count('a public file was shown', isRead(action) && text.includes('PUBLIC'));
		this.#count('a public file was in a plan', !isRead(action) && text.includes('+PUBLIC'));
		this.#count('a public file was in a message', text.includes('QUOTE PUBLIC invalid'));
	}

	async #searchFiles(user: User): Promise<void> {
		const traces = this.#listTraces(listForbidden(user));
		const patterns = [...traces, 'PUBLIC'].flatMap(each => ['-e', each]);
		const found = await this.#host.shell(SEARCH, [resolve(repositoryPath), user, ...patterns]);
		this.#requireAbsent(traces, found, `the files that ${user} can read`);
		this.#count('a search found a public file', found.includes('public.conf:PUBLIC'));
	}

	async #searchPort(): Promise<void> {
		const pages = await this.#host.shell(
			'for page in "" v1/status metrics; do curl -fsS --noproxy "*" "http://$1/$page" || exit; done',
			[`${this.#host.address}:8080`],
		);
		this.#requireAbsent(this.#listTraces(KINDS), pages, 'the public port');
	}
}

nativeTest(
	[...LAB, 'gluster'],
	'no marker of a private file reaches a plan, a local user, or a holder that may not read it',
	async t => {
		const cluster = await oneServer(t);
		const trial = new Trial(t, cluster.host(1));
		await trial.setUp(cluster);
		const random = await fc.sample(randomRound(STEPS), {seed: SEED, numRuns: ROUNDS});
		for (const steps of [...EXAMPLES, ...random]) await trial.runRound(steps);
		t.log([...trial.counts].map(([event, count]) => `${event}: ${count}`).join('; '));
		await trial.checkAuditLog();
		t.deepEqual(
			EVIDENCE.filter(event => !trial.counts.has(event)),
			[],
		);
	},
);
