/** Assembles a follower, and runs it. */
import {describeErrorInline, getErrorCode, HekafsError, type HekafsErrorCode} from '../system/errors.ts';
import {ignoreSystemError} from '../system/posix/errno.ts';
import {sendDatagram} from '../system/posix/sockets.ts';
import {systemClock} from '../system/util/coalescing-clock.ts';
import {excludeFromEtckeeper} from '../system/util/etckeeper.ts';
import {TaskRunner} from '../system/util/tasks.ts';
import {GrantClient, getMachineName} from '../grants/client.ts';
import {type Credential} from '../grants/credential.ts';
import {type MemberContact} from '../grants/protocol.ts';
import {CredentialWatch} from './credential-watch.ts';
import {Follower, type FollowOptions} from './follower.ts';
import {LocalCopy} from './local-copy.ts';
import {LocalTree, type LocalTreeOptions} from './local-tree.ts';

const MEMBERS_FILE = 'members.json';
/** These errors are no outage. Accepting a stale copy would hide them at every start. */
const NEEDS_ADMIN: ReadonlyArray<HekafsErrorCode | undefined> = [
	'HEKAFS_KEY_REVOKED',
	'HEKAFS_UNAUTHENTICATED',
	'HEKAFS_REFUSED',
	'HEKAFS_USAGE',
];

/** The members as last learned. Those in the credential may all have been replaced since. */
interface SavedMembers {
	readonly grant?: string;
	readonly members?: readonly MemberContact[];
}

interface FollowerSetup extends Pick<FollowOptions, 'plugins' | 'isOnce'> {
	readonly credential: Credential;
	/** See `CredentialWatchOptions.file`. */
	readonly credentialFile: string | undefined;
	/** An absolute path. */
	readonly directory: string;
	/** With `isOnce`: whether a complete copy is enough if it cannot be updated. */
	readonly allowsStale?: boolean;
	readonly log: (text: string) => void;
}

const openTree = (directory: string, options: LocalTreeOptions): LocalTree => {
	try {
		return new LocalTree(directory, options);
	} catch (error) {
		if (error instanceof HekafsError) throw error;
		throw new HekafsError('HEKAFS_STATE_UNREADABLE', `cannot use ${directory}`, {
			cause: error,
			remedy: 'Choose a directory to which this user can write.',
		});
	}
};

/** Lets systemd start the services that need the files; see sd_notify(3). */
const notifyReady = (): void => {
	const socket = process.env['NOTIFY_SOCKET'] ?? '';
	if (socket !== '') sendDatagram(socket, 'READY=1');
};

const createClient = (credential: Credential, {meta}: LocalTree): GrantClient => {
	const saved: SavedMembers | undefined = meta.readJson(MEMBERS_FILE);
	return new GrantClient(credential, {
		members: saved?.grant === credential.id ? saved.members : undefined,
		onMembers: members =>
			ignoreSystemError(() =>
				meta.writeFile(MEMBERS_FILE, JSON.stringify({grant: credential.id, members}), true),
			),
	});
};

/** Follows into an open directory until the signal aborts, or the directory is detached. */
const followInto = async (
	tree: LocalTree,
	options: FollowerSetup & Pick<FollowOptions, 'instance' | 'credentials'>,
	signal: AbortSignal,
): Promise<string | null> => {
	const {allowsStale, log} = options;
	const tasks = new TaskRunner(systemClock, log);
	const copy = new LocalCopy(tree, tasks);
	const detached = new AbortController();
	copy.detached.subscribe(() =>
		detached.abort(new HekafsError('HEKAFS_CONFLICT', `${tree.directory} was removed`)),
	);
	try {
		// A machine must boot while the cluster is down.
		if (copy.findCompleteRelease() !== null) notifyReady();
		const clients = new Map<string, GrantClient>();
		const follower = new Follower({
			...options,
			getClient: credential =>
				clients.getOrInsertComputed(credential.id, () => createClient(credential, tree)),
			machine: getMachineName(),
			copy,
			tasks,
			onCurrent: notifyReady,
		});
		await follower.run(AbortSignal.any([signal, detached.signal]));
		return copy.release;
	} catch (error) {
		if (allowsStale !== true || signal.aborted || NEEDS_ADMIN.includes(getErrorCode(error))) throw error;
		const release = copy.findCompleteRelease();
		if (release === null) {
			log(`--allow-stale does not apply, because ${tree.directory} has no complete copy`);
			throw error;
		}
		log(`keeping the earlier copy, which may be out of date: ${describeErrorInline(error)}`);
		return release;
	} finally {
		await tasks.stop();
		copy.close();
	}
};

/**
 * See `Follower.run`. If the directory is removed meanwhile, the follower starts again in a new one.
 * @returns The release of the files.
 * @throws HekafsError as `Follower.run` and `LocalTree`.
 */
export const runFollower = async (options: FollowerSetup, signal: AbortSignal): Promise<string | null> => {
	const {credential, credentialFile, directory, isOnce, log} = options;
	const credentials = new CredentialWatch(credential, {file: credentialFile, now: systemClock.now, log});
	if (credentials.file !== undefined) excludeFromEtckeeper(credentials.file, log);
	/** Stays the same, so that the members do not list the follower twice. */
	let instance: string | undefined;
	for (let names: LocalTree['names'] = []; ;) {
		using tree = openTree(directory, {names, log});
		excludeFromEtckeeper(directory, log);
		instance ??= tree.meta.instance;
		const release = await followInto(tree, {...options, instance, credentials}, signal);
		if (isOnce || signal.aborted) return release;
		log(`${directory} or its .hekafs was removed, so all files are fetched again`);
		({names} = tree);
	}
};
