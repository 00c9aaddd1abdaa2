/** Builds an earlier commit from the clone's history. */
import {spawnSync} from 'node:child_process';
import {statSync} from 'node:fs';
import {repositoryPath} from '../programs.ts';
import {runOrThrow} from '../lab/run-command.ts';

/** The commit of each release that has fixtures, oldest first. */
export const RELEASES = {
	'0.1.0': '3c021ad01e52459f004581a253fc6b48a7e5cb76',
	'0.2.0': '51b34f489cc415569558bbb80af086d0644f0eac',
	'0.3.0': 'b0ae7be3d467d3c47defda42b84892c526cb1ec6',
	'0.4.0': '1132caa886e3f3c382307b4d03500e90c861c3fc',
	'0.5.0': '4d1387eada6a62842dc7db148c758ced688348a6',
} as const;
export type Release = keyof typeof RELEASES;

/** The only release from which a running cluster can be upgraded. */
export const PREVIOUS_RELEASE = '0.6.0';
const PREVIOUS_COMMIT = 'c78b0d5f5cb83ac4c5425956b813167497f17c81';

/** Under sudo the clone belongs to another user, and git refuses to read it by default (git-config(1), safe.directory). */
const GIT_OPTIONS = ['-c', 'safe.directory=*', '-C', repositoryPath];

const hasCommit = (commit: string): boolean =>
	spawnSync('git', [...GIT_OPTIONS, 'cat-file', '-e', `${commit}^{commit}`]).status === 0;

/**
 * Fetches a commit, by default that of `PREVIOUS_RELEASE`, into a shallow clone that lacks it.
 * @throws Error with git's message if the remote `origin` does not provide it.
 */
export const provideOldCommit = async (commit = PREVIOUS_COMMIT): Promise<void> => {
	if (hasCommit(commit)) return;
	// Objects that belong to root would make later git commands of the clone's owner fail.
	const {uid, gid} = statSync(repositoryPath);
	const asOwner = ['setpriv', `--reuid=${uid}`, `--regid=${gid}`, '--clear-groups', '--reset-env'];
	await runOrThrow(uid === process.getuid?.() ? [] : asOwner, [
		'git',
		...GIT_OPTIONS,
		'fetch',
		'--depth=1',
		'origin',
		commit,
	]);
};

/**
 * Extracts the sources of a commit, by default that of `PREVIOUS_RELEASE`.
 * @param directory An empty directory. It gets the modules of that commit's lock file.
 */
export const extractOldCommit = async (directory: string, commit = PREVIOUS_COMMIT): Promise<void> => {
	await runOrThrow([], ['git', ...GIT_OPTIONS, 'archive', '--output', `${directory}/source.tar`, commit]);
	const extract = 'cd "$1" && tar -xf source.tar && npm ci --ignore-scripts --prefer-offline --no-audit';
	await runOrThrow([], ['sh', '-c', extract, 'sh', directory]);
};

/** Extracts a commit as `extractOldCommit` does, and builds its `dist/bin`. Its `hekafs-up` then builds nothing. */
export const buildOldCommit = async (directory: string, commit = PREVIOUS_COMMIT): Promise<void> => {
	await extractOldCommit(directory, commit);
	const build = 'cd "$1" && node_modules/.bin/tsc --noCheck && scripts/bundle.sh && touch dist/.built';
	await runOrThrow([], ['sh', '-c', build, 'sh', directory]);
};
