/** Gives lab hosts grants. */
import {type Host} from '../lab/lab-host.ts';
import {hfsConfigPath} from '../programs.ts';
import {runHfsConfig} from './cluster.ts';

export const HFS_CONFIG: readonly string[] = [process.execPath, hfsConfigPath];

/** Creates a grant to read some directories, and saves its credential as /srv/NAME.grant on the holder. */
export const createGrant = async (
	member: Host,
	holder: Host,
	name: string,
	...directories: string[]
): Promise<void> => {
	const token = await runHfsConfig(
		member,
		'grant',
		'create',
		name,
		...directories.flatMap(each => ['--read', each]),
	);
	await holder.writeFile(
		`/srv/${name}.grant`,
		await holder.run([...HFS_CONFIG, 'grant', 'redeem'], {input: token}),
	);
};
