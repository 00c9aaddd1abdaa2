/**
 * Records the files of which a heal has removed one name from the local brick, and so may have missed another
 * (GLUSTER.md G42). The records are on the brick, because the check waits until all servers are up.
 */
import {lstat, mkdir, readdir, rm, writeFile} from 'node:fs/promises';
import {join} from 'node:path';
import {getHandlePath, INDICES_DIRECTORY, walkDirectories} from '../../gluster/brick-tree.ts';
import {readGfid} from '../../gluster/dirty-flags.ts';
import {orNull} from '../../system/backing/files.ts';
import {type BytePath} from '../../system/util/byte-path.ts';

/** Holds an empty file `GFID.NAMES` for each file, with the number of names that the heal has left it. */
const RECORDS_DIRECTORY = join(INDICES_DIRECTORY, 'hekafs-healed');

/** GlusterFS uses the second half of a gfid as the inode number (`gfid_to_ino`). */
const toIno = (gfid: string): string => gfid.replaceAll('-', '').slice(-16);

/** Returns the number of a file's links besides its gfid handle. */
const countLinks = async (brick: string, gfid: string): Promise<number> =>
	((await orNull(lstat(getHandlePath(brick, gfid))))?.nlink ?? 1) - 1;

/** All methods throw the system error. */
export class HealedFiles {
	readonly #getBrick: () => string | undefined;

	/** @param getBrick Returns the brick directory; undefined if this node has none. */
	constructor(getBrick: () => string | undefined) {
		this.#getBrick = getBrick;
	}

	/** Records a file that has a link in the anonymous inode directory. */
	readonly add = async (gfid: string): Promise<void> => {
		const brick = this.#getBrick();
		const names = brick === undefined ? 0 : (await countLinks(brick, gfid)) - 1;
		if (brick === undefined || names < 1) return;
		await mkdir(join(brick, RECORDS_DIRECTORY), {recursive: true});
		await writeFile(join(brick, RECORDS_DIRECTORY, `${gfid}.${names}`), '');
	};

	/**
	 * Lists the recorded files. Call this after the heal's hidden links are removed.
	 * @returns `linked` has the inode numbers of those with several names, then or now, so that an ordinary rename needs
	 *   no check. `forget` deletes the listed records.
	 */
	async list(): Promise<{readonly linked: readonly string[]; forget(): Promise<void>}> {
		const brick = this.#getBrick();
		const records =
			brick === undefined ? [] : ((await orNull(readdir(join(brick, RECORDS_DIRECTORY)))) ?? []);
		const linked: string[] = [];
		for (const [gfid = '', names] of records.map(record => record.split('.')))
			if (Number(names) > 1 || (await countLinks(brick!, gfid)) > 1) linked.push(toIno(gfid));
		const forget = async (): Promise<void> => {
			for (const record of records) await rm(join(brick!, RECORDS_DIRECTORY, record), {force: true});
		};
		return {linked, forget};
	}

	/** Returns the paths of the brick's directories, by inode number. */
	readonly findDirectories = async (): Promise<ReadonlyMap<string, BytePath>> => {
		const [brick, paths] = [this.#getBrick(), new Map<string, BytePath>()];
		for await (const {path, relativePath} of brick === undefined ? [] : walkDirectories(brick)) {
			const gfid = await readGfid(path);
			if (gfid != null) paths.set(toIno(gfid), relativePath);
		}
		return paths;
	};
}
