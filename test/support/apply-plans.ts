/** Plans `apply` between two temporary directories. */
import {execFileSync} from 'node:child_process';
import {mkdtempSync, rmSync} from 'node:fs';
import {tmpdir} from 'node:os';
import {join} from 'node:path';
import {type ExecutionContext} from 'ava';
import {type CopyFlags, planApply} from '../../src/deploy/plan/apply-plan.ts';
import {scanSource, scanTarget} from '../../src/deploy/plan/apply-scan.ts';
import {readExclusions} from '../../src/deploy/plan/exclusions.ts';
import {UnpackDirectory} from '../../src/store/backup/unpack-directory.ts';
import {assumeBytePath, type BytePath} from '../../src/system/util/byte-path.ts';

const {signal} = new AbortController();
export const WHOLE = {root: '/etc/hekafs', top: ''} as const;

export const directory = (t: ExecutionContext): string => {
	const path = mkdtempSync(join(tmpdir(), 'hekafs-tree-'));
	t.teardown(() => rmSync(path, {recursive: true, force: true}));
	return path;
};

/** Runs a script in a new directory that has `src` and `root/p`, and returns that directory. */
export const prepare = (t: ExecutionContext, script: string): string => {
	const cwd = directory(t);
	execFileSync('sh', ['-ec', `umask 022; mkdir -p src root/p; ${script}`], {cwd});
	return cwd;
};

/** Plans to apply `src` to `root/TOP`, and returns each change as `WHAT PATH MODE`, and then the warnings. */
export const plan = async (
	cwd: string,
	flags: CopyFlags,
	{top = 'p', listed, exclude}: {top?: string; exclude?: string[]; listed?: ReadonlySet<BytePath>} = {},
) => {
	const [root, path] = [join(cwd, 'root'), assumeBytePath(top)];
	const exclusions = await readExclusions(exclude ?? [], WHOLE.root, path);
	const local = await scanSource(join(cwd, 'src'), {...WHOLE, top: path, exclusions}, signal);
	const current = await scanTarget(root, path, signal, exclusions.matches);
	using copies = new UnpackDirectory(cwd);
	const {changes, proposed, warnings} = await planApply(
		{...local, listed},
		{root, current},
		flags,
		copies,
		signal,
	);
	return [
		...changes.map(each => `${each.what} ${each.path} ${proposed.get(each.path)?.mode.toString(8) ?? '-'}`),
		...warnings!,
	];
};
