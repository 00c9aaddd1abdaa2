/** Saves the state of a bootstrapped cluster, so that later tests of the same run can boot a copy of it. */
import {existsSync} from 'node:fs';
import {mkdir, mkdtemp, rename} from 'node:fs/promises';
import {dirname, join} from 'node:path';
import {type Host} from '../lab/lab-host.ts';
import {runOrThrow} from '../lab/run-command.ts';

/** Returns the directory for the image of a cluster shape, which may not exist yet. Undefined outside `run-tests`. */
export const locateImage = (nodes: number, servers: number): string | undefined => {
	const images = process.env['HEKAFS_TEST_IMAGES'];
	return images === undefined ? undefined : join(images, `${servers}-of-${nodes}`);
};

/** Creates an image atomically, with extended attributes and hard links. No hekafsd may run on the hosts. */
export const saveImage = async (image: string, hosts: readonly Host[]): Promise<void> => {
	await mkdir(dirname(image), {recursive: true});
	const staging = await mkdtemp(`${image}-`);
	for (const {name, directory} of hosts)
		await runOrThrow([], ['cp', '-a', join(directory, 'var/lib'), join(staging, name)]);
	await rename(staging, image).catch((error: unknown) => {
		// Another test file may have saved this shape first.
		if (!existsSync(image)) throw error;
	});
};

/** Copies a host's state from an image, onto whichever disk the host has mounted. */
export const restoreImage = async (image: string, host: Host): Promise<void> => {
	const target = `/proc/${host.namespaces.initPid}/root/var/lib`;
	await runOrThrow([], ['sh', '-c', 'cp -a "$1"/* "$2"', 'sh', join(image, host.name), target]);
	// A test may cut the power of a loop disk. Syncing the machine's disk would wait for all other tests' data.
	await host.shell('[ $(stat -c %d /var/lib/hekafs) = $(stat -c %d /srv) ] || sync -f /var/lib/hekafs');
};
