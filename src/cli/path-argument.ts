/** Resolves the paths that a user gives for files in the tree. */
import path from 'node:path';
import {confineArgument} from '../grants/deployer/requests.ts';
import {type Access} from '../grants/grant.ts';
import {HekafsError} from '../system/errors.ts';
import {type CommandContext} from './context.ts';

/** Returns the user's working directory. */
export const currentDirectory = ({holder}: CommandContext): string | undefined => {
	try {
		return holder?.request.cwd ?? process.cwd();
	} catch {
		// The directory was removed, perhaps together with the files to restore.
		return undefined;
	}
};

/**
 * Resolves a path argument. Inside the mount, a relative path starts at the working directory; elsewhere, at the root of the filesystem.
 * @param given May end with `@VERSION`.
 * @returns An absolute path, or one relative to the root of the filesystem.
 * @throws HekafsError HEKAFS_USAGE for an empty path; HEKAFS_REFUSED if the user's grant lacks the access.
 */
export const resolveFromDirectory = async (
	context: CommandContext,
	given: string,
	getMountpoint: () => string | Promise<string>,
	access: Access = 'inspect',
): Promise<string> => {
	if (given === '')
		throw new HekafsError('HEKAFS_USAGE', 'the path is empty', {
			remedy: 'Use . for the current directory.',
		});
	const cwd = path.isAbsolute(given) ? undefined : currentDirectory(context);
	const isInTree = cwd !== undefined && `${cwd}/`.startsWith(`${await getMountpoint()}/`);
	const resolved = isInTree ? path.join(cwd, given) : given;
	if (context.holder !== undefined) confineArgument(context.holder, access, resolved);
	return resolved;
};
