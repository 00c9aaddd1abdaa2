/** Builds Debian packages for tests. */
import path from 'node:path';
import {runOrThrow} from './lab/run-command.ts';
import {repositoryPath} from './programs.ts';

/** The build takes half a minute on an idle machine. */
const BUILD_LIMIT_MS = 900_000;

/** Returns the path of a file in `scripts/`, by default of this clone. */
export const scriptPath = (name: string, clone = repositoryPath): string => path.join(clone, 'scripts', name);

/**
 * Builds a package with fast compression, by default of this clone and for this machine.
 * @returns The path of the package.
 */
export const buildPackage = async ({
	clone,
	architecture,
}: {readonly clone?: string; readonly architecture?: 'arm64'} = {}): Promise<string> => {
	const output = await runOrThrow(
		[],
		[scriptPath('package.sh', clone), ...(architecture ? [architecture] : [])],
		{
			timeoutMs: BUILD_LIMIT_MS,
			env: {HEKAFS_DEB_COMPRESSION: '-Zgzip -z1'},
		},
	);
	return output.trim().split('\n').at(-1)!;
};
