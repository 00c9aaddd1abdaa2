/** Reads the version of the installed GlusterFS. */
import {runDiagnosticCommand} from '../system/subprocess/command.ts';

/** Extracts a version such as `10.3` from the output of `glusterfs --version`; null if there is none. */
export const parseVersion = (text: string): string | null =>
	/^glusterfs (\d+(?:\.\d+)+)/m.exec(text)?.[1] ?? null;

/** Returns the version of a GlusterFS program, given by name or path; null if it cannot be determined. */
export const readGlusterfsVersion = async (path: string): Promise<string | null> => {
	try {
		return parseVersion((await runDiagnosticCommand(path, ['--version'])).stdout);
	} catch {
		return null;
	}
};
