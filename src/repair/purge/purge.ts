/** The daemon's side of `hfs_config purge`: erases the past contents of a path on all nodes, and lists what remains. */
import {readdir} from 'node:fs/promises';
import {hostname} from 'node:os';
import {join} from 'node:path';
import {orNull} from '../../system/backing/files.ts';
import {describeCauses, describeErrorInline, HekafsError} from '../../system/errors.ts';
import {ControllerState} from '../../heal/controller-state.ts';
import {HISTORY_DIRECTORY, type RecordedPurge, toMtimeMs} from '../../store/history/events.ts';
import {type HistoryView, EXACT_WAIT_MS, History} from '../../store/history/history.ts';
import {listLinkTargets, selectPurged, type PurgeSelection} from '../../store/history/purge.ts';
import {listVersionArchives} from '../../store/history/store.ts';
import {type Timelines} from '../../store/history/timelines.ts';
import {Journal} from '../../store/journal/journal.ts';
import {displayPath} from '../../system/util/display-path.ts';
import {type NodeUuid} from '../../membership/ids.ts';
import {Keyring} from '../../membership/keyring.ts';
import {hasServer} from '../../membership/server-set.ts';
import {Mirror} from '../../store/mirror/mirror.ts';
import {isWithin, pathToBytes, toBytePath, type BytePath} from '../../system/util/byte-path.ts';
import {toRootRelativePath} from '../../system/util/paths.ts';
import {quoteWord} from '../../system/util/quote-word.ts';
import {pollUntil} from '../../system/util/wait.ts';
import {type PeerSender} from '../../membership/keys/tls-client.ts';
import {type QuarantineItem} from '../quarantine/quarantine-item.ts';
import {Quarantine} from '../quarantine/quarantine.ts';
import {type NodeCopies, nodeCopiesSchema} from './node-copies.ts';

/** The body of `/v1/purge`. */
export interface PurgeRequest {
	/** Absolute, or relative to the root of the config filesystem. */
	readonly path: string;
	/** Erases what was past at the `asOf` of an earlier request. Undefined for a dry run. */
	readonly asOf?: number | undefined;
	/** Of `hfs_config`, for the audit trail. */
	readonly pid: number;
}

/** One line of the response. Paths are escaped for display. */
export type PurgeLine =
	| {readonly kind: 'history'; readonly path: string; readonly versions: number}
	| {readonly kind: 'quarantine'; readonly path: string; readonly id: string}
	/** A file whose present content stays. */
	| {readonly kind: 'present'; readonly path: string}
	/** A place that may still have a past content. */
	| {readonly kind: 'unreached'; readonly what: string; readonly remedy: string}
	/** The last line. `asOf` is a cluster time. */
	| {readonly kind: 'summary'; readonly asOf: number};

/** Dependencies of `Purger`. */
export interface PurgerOptions {
	readonly node: ControllerState;
	readonly history: History;
	readonly journal: Pick<Journal, 'readToEnd' | 'recordPurge'>;
	readonly quarantine: Quarantine;
	readonly getMirror: () => Mirror | undefined;
	readonly getKeyring: () => Keyring;
	readonly client: PeerSender<'/v1/peer/purge', object, NodeCopies>;
	readonly mountpoint: string;
	/** Makes the followers drop the former contents of a path. Resolves with those that may not have. */
	readonly purgeFollowers: (path: BytePath) => Promise<readonly string[]>;
	/** The directories of this node whose entries are copies of the tree. */
	readonly archiveDirectories: readonly string[];
}

const MIRROR_WAIT = {intervalMs: 50, timeoutMs: 20_000};
const PEER_TIMEOUT_MS = 30_000;
/** Keeps the reply within the size limit between nodes. */
const ARCHIVES_MAX = 50;

const unreached = (what: string, remedy: string): PurgeLine => ({kind: 'unreached', what, remedy});
const getItemPath = ({pathBytes}: QuarantineItem): BytePath => toBytePath(Buffer.from(pathBytes, 'base64'));
const isSelected = (item: QuarantineItem, top: BytePath, {names}: PurgeSelection): boolean =>
	isWithin(getItemPath(item), top) || (item.type !== 'directory' && names.has(getItemPath(item)));

/** Coordinates a purge, and does this node's part in the purges of others. */
export class Purger {
	readonly #options: PurgerOptions;

	constructor(options: PurgerOptions) {
		this.#options = options;
	}

	/**
	 * Plans or runs a purge, and sends `PurgeLine`s as JSON.
	 * @throws HekafsError HEKAFS_REFUSED while writes are refused, or if the path has no history; as `History.purge`.
	 */
	async run(
		{path: given, asOf, pid}: PurgeRequest,
		{line, progress}: Readonly<Record<'line' | 'progress', (text: string) => void>>,
	): Promise<void> {
		const {history, journal, quarantine, mountpoint} = this.#options;
		const path = toBytePath(Buffer.from(toRootRelativePath(given, mountpoint)));
		if (!history.isWritable)
			throw new HekafsError('HEKAFS_REFUSED', 'cannot purge while writes are refused', {
				remedy: 'Run: hfs_config status',
			});
		progress('reading the history');
		if (asOf === undefined) await history.scan(path, EXACT_WAIT_MS);
		const order = {kind: 'purge', path, timeMs: asOf ?? Math.ceil(await history.now())} as const;
		const lines = await history.read(EXACT_WAIT_MS, async view => this.#plan(view, order));
		if (asOf !== undefined) {
			progress('rewriting the history');
			await journal.recordPurge(pathToBytes(path), pid);
			await quarantine.purge(lines.flatMap(each => (each.kind === 'quarantine' ? [each.id] : [])));
			await history.purge(order);
		}
		progress('checking the mirrors and archives of all nodes');
		const [nodes, followers] = await Promise.all([this.#askNodes(), this.#options.purgeFollowers(path)]);
		const remedy =
			'A follower drops past contents when it connects. Erase the copies that were made with --once.';
		for (const each of [
			...lines,
			...nodes,
			...followers.map(what => unreached(what, remedy)),
			{kind: 'summary', asOf: order.timeMs},
		])
			line(JSON.stringify(each));
	}

	/** Handles PURGE_PEER_PATH: drops what this node retains of removed contents, and reports the rest. Throws as `Backing.call`. */
	async releaseCopies(): Promise<NodeCopies> {
		const {history, archiveDirectories} = this.#options;
		await history.closeFiles();
		const archives: string[] = [];
		for (const directory of archiveDirectories) {
			const names = (await orNull(readdir(directory))) ?? [];
			archives.push(
				...(names.length > ARCHIVES_MAX ? [directory] : names.map(name => join(directory, name))),
			);
		}
		return {mirrorProblem: await this.#updateMirror().catch(describeErrorInline), archives};
	}

	/**
	 * Deletes the erased versions that a returning server has put into the quarantine. They are recognized by name, size
	 * and mtime, because the time of an item may come from a wrong clock. Throws as `Backing.call`.
	 */
	async purgeLateItems(timelines: Timelines): Promise<void> {
		const {quarantine} = this.#options;
		const erased = [...timelines.inodes.values()]
			.flat()
			.flatMap(({content, attributes}) => (content === 'purged' ? (attributes ?? []) : []));
		const items = (await quarantine.list()).filter(({size, modified}) =>
			erased.some(each => each.size === size && Math.abs(toMtimeMs(each) - Date.parse(modified)) <= 1),
		);
		for (const purge of items.length === 0 ? [] : timelines.purges) {
			const selection = selectPurged(timelines, purge);
			await quarantine.purge(items.filter(item => isSelected(item, purge.path, selection)).map(({id}) => id));
		}
	}

	async #plan({timelines, names}: HistoryView, order: RecordedPurge): Promise<PurgeLine[]> {
		const {quarantine, mountpoint} = this.#options;
		const selection = selectPurged(timelines, order);
		const lines: PurgeLine[] = [
			...[...selection.counts].map(
				([path, versions]) => ({kind: 'history', path: displayPath(path), versions}) as const,
			),
			...selection.present.map(path => ({kind: 'present', path: displayPath(path)}) as const),
			...selection.copies
				.map(displayPath)
				.map(path =>
					unreached(
						`${path} seems to be a copy or a later name`,
						`Remove or replace it, then run: hfs_config purge ${quoteWord(join(mountpoint, path))}`,
					),
				),
			...listLinkTargets(timelines, order, toBytePath(Buffer.from(mountpoint))).map(({link, target}) =>
				unreached(
					`${displayPath(target)}, behind the symbolic link ${displayPath(link)}`,
					`Links are not followed. Remove or replace it, then run hfs_config purge with its real path below ${mountpoint}.`,
				),
			),
		];
		for (const item of await quarantine.list()) {
			const {id, path} = item;
			const mayContain =
				path.startsWith(HISTORY_DIRECTORY) ||
				(item.type === 'directory' && isWithin(order.path, getItemPath(item)));
			if (isSelected(item, order.path, selection)) lines.push({kind: 'quarantine', path, id});
			else if (mayContain)
				lines.push(
					unreached(`the quarantined ${path} also has other files`, `Run: hfs_config quarantine purge ${id}`),
				);
		}
		if (listVersionArchives(names).length > 0)
			lines.push(
				unreached(
					'the file versions of HekaFS 0.2 or earlier',
					"hekafsd's log says why they are not imported yet. Run the command again afterwards.",
				),
			);
		if (lines.length + selection.names.size > 0) return lines;
		throw new HekafsError('HEKAFS_REFUSED', `there is no history of ${displayPath(order.path)}`, {
			remedy: 'Check the path with `hfs_config log`. Patterns are not expanded; name the directory instead.',
		});
	}

	/** @returns Why the mirror may still have past contents; null if it has none. */
	async #updateMirror(): Promise<string | null> {
		const mirror = this.#options.getMirror();
		if (mirror === undefined) return null;
		await this.#options.journal.readToEnd();
		const isCurrent = mirror.catchUp();
		mirror.scanNowIfNeeded();
		await pollUntil(() => isCurrent() || mirror.getState().problem !== undefined, {
			...MIRROR_WAIT,
			clock: this.#options.node.ports,
		});
		return isCurrent() ? null : (mirror.getState().problem ?? 'it has not caught up yet');
	}

	async #askNodes(): Promise<PurgeLine[]> {
		const {node, client, getKeyring} = this.#options;
		const keyring = getKeyring();
		const nodes = new Map([
			...keyring.keys.map(key => [key.node, key.name] as const),
			[node.self, hostname()],
		]);
		const ask = async ([uuid, name]: readonly [NodeUuid, string]): Promise<PurgeLine[]> => {
			if (uuid !== node.self && keyring.findValidKeys(uuid).length === 0)
				return [unreached(`${name} was removed from the cluster`, 'Erase its state directory.')];
			try {
				const {mirrorProblem, archives} =
					uuid === node.self
						? nodeCopiesSchema.parse(await this.releaseCopies())
						: await client.send(uuid, '/v1/peer/purge', {}, PEER_TIMEOUT_MS);
				const lines = archives.map(path =>
					unreached(`the archive ${path} on ${name}`, 'Delete it if you no longer need it.'),
				);
				if (mirrorProblem !== null)
					lines.push(
						unreached(
							`the mirror of ${name}: ${mirrorProblem}`,
							'Run the command again when that node is healthy.',
						),
					);
				if (
					node.state !== undefined &&
					hasServer(node.state.set, uuid) &&
					node.probe?.kind === 'seen' &&
					!node.probe.view.up.has(uuid)
				)
					lines.push(unreached(`the brick of ${name} is down`, 'It is purged when it is healed.'));
				return lines;
			} catch (error) {
				return [
					unreached(
						`${name}: ${describeCauses(error)}`,
						'Its brick and mirror follow by themselves. For its other copies, run the command again once it is up and has this version.',
					),
				];
			}
		};
		return (await Promise.all([...nodes].map(ask))).flat();
	}
}
