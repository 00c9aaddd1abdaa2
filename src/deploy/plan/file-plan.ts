/** Plans the change of single files, for `hfs_config apply`, `edit` and `validate`. */
import {createHash} from 'node:crypto';
import {chmodSync, chownSync, mkdirSync, writeFileSync} from 'node:fs';
import {fullPath, scanTree, type TreeScan} from '../../store/tree/scan.ts';
import {UnpackDirectory} from '../../store/backup/unpack-directory.ts';
import {type BytePath, findCommonAncestor, getParentPath} from '../../system/util/byte-path.ts';
import {type EntryAccess, readAccessRules} from './access-rules.ts';
import {type ApplyTarget, type CopyFlags, planApply} from './apply-plan.ts';
import {type SourceGuard} from './import-guard.ts';
import {type Proposal, readEntryContent} from './proposal.ts';

/** A local file. `access` is undefined if it has come through a pipe. */
export interface SourceFile {
	readonly file: string;
	readonly access: EntryAccess | undefined;
}

/** The new content of a path. The owner counts only with `--owner`. */
interface FileDraft extends Partial<EntryAccess> {
	readonly path: BytePath;
	readonly content: Buffer;
	/** From `listGuards`. */
	readonly guards?: readonly SourceGuard[];
}

/** Returns the SHA-256 of a file, which is also its version in the history; `absent` if there is none. */
export const digestFile = (root: string, path: BytePath, current: TreeScan): string =>
	current.has(path)
		? createHash('sha256')
				.update(readEntryContent(root, path, current.get(path)))
				.digest('hex')
		: 'absent';

/** Plans to give some paths new contents. Only a change of these paths is a conflict. Throws as `planApply`. */
export const planFiles = async (
	drafts: readonly FileDraft[],
	target: ApplyTarget,
	flags: CopyFlags,
	into: UnpackDirectory,
	signal: AbortSignal,
): Promise<Proposal> => {
	using local = new UnpackDirectory();
	for (const {path, content, mode = 0o644, uid = -1, gid = -1} of drafts) {
		const copy = fullPath(local.tree, path);
		mkdirSync(fullPath(local.tree, getParentPath(path)), {recursive: true});
		writeFileSync(copy, content);
		if (flags.owner === true) chownSync(copy, uid, gid);
		chmodSync(copy, mode);
	}
	const source = {
		directory: local.tree,
		name: '',
		top: '',
		entries: await scanTree(local.tree, {signal}),
	} as const;
	const rules = await readAccessRules({...source, root: target.root}, source.entries);
	const guards = drafts.flatMap(draft => draft.guards ?? []);
	const proposal = await planApply(
		{...source, rules, guards, hasSingleFiles: true},
		target,
		flags,
		into,
		signal,
	);
	return {...proposal, top: findCommonAncestor(drafts.map(({path}) => path)), conflicts: 'paths'};
};
