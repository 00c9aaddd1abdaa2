/** Runs `hfs_config follow` for the consistency checker, and records the states that it names in `status.json`. */
import {type FSWatcher, mkdirSync, readFileSync, watch} from 'node:fs';
import {join} from 'node:path';
import {hasErrorCode} from '../../src/system/posix/errno.ts';
import {ROOT} from '../support/cluster/cluster.ts';
import {HFS_CONFIG} from '../support/cluster/grants.ts';
import {type HostProcess} from '../support/lab/host-process.ts';
import {type Host} from '../support/lab/lab-host.ts';
import {waitFor} from '../support/wait-for.ts';
import {type FollowerState} from './follower-states.ts';
import {DIRECTORIES} from './ledger.ts';
import {findDirectory, listKeys, listRegisterDirectories, RELEASE_KEYS} from './registers.ts';
import {readClockUs, SLOWDOWN} from './workload.ts';

export const GRANT = 'checker';
/** No member serves a new follower without quorum, and the faults must not wait for that. */
const CONNECT_WAIT_MS = 2000 * SLOWDOWN;

/** The fields of `status.json` that the checker uses (docs/guides/FOLLOWER.md). */
interface Status {
	readonly release: string | null;
	readonly isUpdating: boolean;
	readonly contactAt: string | null;
}

/** Returns the directories of the grant. A grant cannot include the root. */
export const listFollowedDirectories = (nodes: readonly string[]): string[] =>
	[...new Set([...DIRECTORIES, ...listRegisterDirectories(nodes)])].filter(name => name !== '.');

export class CheckedFollower implements Disposable {
	readonly name: string;
	readonly states: FollowerState[] = [];
	readonly #host: Host;
	readonly #nodes: readonly string[];
	readonly #directory: string;
	readonly #watcher: FSWatcher;
	readonly #processes: HostProcess[] = [];
	/** The start of the process, until a member has confirmed a state to it. */
	#start: {readonly us: number; readonly at: string} | undefined;

	/** @param host Has the credential of GRANT, and gets no faults. */
	constructor(name: string, host: Host, nodes: readonly string[]) {
		this.name = name;
		this.#host = host;
		this.#nodes = nodes;
		this.#directory = `/srv/${name}`;
		const meta = join(host.directory, this.#directory, '.hekafs');
		mkdirSync(meta, {recursive: true});
		this.#watcher = watch(meta, (_event, file) => {
			if (file === 'status.json') this.#recordState();
		});
	}

	/** How often a running process has continued with another member. */
	get failovers(): number {
		const pairs = this.#processes.flatMap(each => {
			const members = each.output().match(/following \S+/g) ?? [];
			return members.filter((member, i) => i > 0 && member !== members[i - 1]);
		});
		return pairs.length;
	}

	get output(): string {
		return this.#processes.map(each => each.output()).join('');
	}

	/**
	 * Kills the process, and starts one that tries this member first.
	 * @throws Error if the process has exited by itself.
	 */
	async restartAt(member: Host): Promise<void> {
		const previous = this.#processes.at(-1);
		if (previous?.running() === false) throw new Error(`${this.name} has exited:\n${previous.output()}`);
		await previous?.[Symbol.asyncDispose]();
		this.#start = {us: readClockUs(), at: new Date().toISOString()};
		const argv = [...HFS_CONFIG, 'follow', this.#directory, '--grant', `/srv/${GRANT}.grant`];
		this.#processes.push(await this.#host.spawn(argv, {HEKAFS_SERVERS: member.name}));
		const deadlineMs = performance.now() + CONNECT_WAIT_MS;
		await waitFor(() => this.#start === undefined || performance.now() > deadlineMs, {
			what: `${this.name} has had time to connect`,
		});
	}

	/** Waits until the follower has the files of its host's mount. @returns The differences that remain. */
	async compareWithCluster(): Promise<string[]> {
		const script = 'for name; do diff -r --no-dereference "$0/$name" "$COPY/$name"; done 2>&1';
		const argv = ['env', `COPY=${this.#directory}`, 'sh', '-c', script, ROOT];
		let differences = 'diff has not returned';
		const isSame = async (): Promise<boolean> => {
			const {exitCode, stdout} = await this.#host.exec([...argv, ...listFollowedDirectories(this.#nodes)]);
			differences = stdout;
			return exitCode === 0 && stdout === '';
		};
		return waitFor(isSame, {what: `${this.name} has the files`, intervalMs: 500}).then(
			() => [],
			() => [`${this.name} does not end with the cluster's files:\n${differences}`],
		);
	}

	[Symbol.dispose](): void {
		this.#watcher.close();
	}

	/** The directory is on the local disk, so this process may read it. */
	#read(path: string): string | undefined {
		try {
			return readFileSync(join(this.#host.directory, this.#directory, path), 'utf8');
		} catch (error) {
			if (hasErrorCode(error, 'ENOENT')) return undefined;
			throw error;
		}
	}

	/** Reads one release in the way that the guide describes. */
	#recordState(): void {
		const text = this.#read('.hekafs/status.json')!;
		// Cast: the follower writes this file.
		const {release, isUpdating, contactAt} = JSON.parse(text) as Status;
		if (release === null || isUpdating) return;
		const keys = [...listKeys(this.#nodes), ...RELEASE_KEYS].filter(key => findDirectory(key) !== '.');
		const values = new Map(keys.map(key => [key, this.#read(join(findDirectory(key), key))]));
		if (this.#read('.hekafs/status.json') !== text) return;
		const isFirst = this.#start !== undefined && contactAt !== null && contactAt > this.#start.at;
		this.states.push({values, seenUs: readClockUs(), startedUs: isFirst ? this.#start!.us : undefined});
		if (isFirst) this.#start = undefined;
	}
}
