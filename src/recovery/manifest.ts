/**
 * Compares bricks and mirrors by the ctimes of their entries. GlusterFS stores the writer's time, so a version has the
 * same ctime in every source. Pure.
 */
import {gunzipSync, gzipSync} from 'node:zlib';
import * as z from 'zod';
import {assumeBytePath, type BytePath, getParentPath} from '../util/byte-path.ts';
import {parseRecoveryMessage} from './protocol.ts';

/** The ctime of each path, in ms of Unix time. The root is the empty string. */
export type Manifest = ReadonlyMap<BytePath, number>;

const manifestSchema = z.array(z.tuple([z.string().transform(assumeBytePath), z.number()]));

/** Encodes a manifest as compressed JSON in base64, which takes about 20 bytes per entry. */
export const encodeManifest = (manifest: Manifest): string =>
	gzipSync(JSON.stringify([...manifest])).toString('base64');

/** Decodes the result of `encodeManifest`. @throws If the text is invalid. */
export const decodeManifest = (text: string): Manifest =>
	new Map(
		parseRecoveryMessage(manifestSchema, JSON.parse(gunzipSync(Buffer.from(text, 'base64')).toString())),
	);

/** Whether `own` may have removed a path after `other` last saw it: its closest directory has changed since. */
const mayHaveRemoved = (own: Manifest, other: Manifest, path: BytePath): boolean => {
	if (path === '') return false;
	const parent = getParentPath(path);
	const ctime = own.get(parent);
	return ctime === undefined ? mayHaveRemoved(own, other, parent) : ctime > (other.get(parent) ?? 0);
};

/**
 * Counts the paths of which another source has a later version. A missed removal counts through its directory. The latest
 * change alone would not do: a brick that is being healed, or a mirror that awaits a scan, gets new changes before old ones.
 */
export const countMissed = (own: Manifest, others: Iterable<Manifest>): number => {
	const missed = new Set<BytePath>();
	for (const other of others)
		for (const [path, ctime] of other) {
			const known = own.get(path);
			if (known === undefined ? !mayHaveRemoved(own, other, path) : known < ctime) missed.add(path);
		}
	return missed.size;
};

/** Lists the paths that only other sources have. The times do not tell whether each was removed or never arrived. */
export const listAbsent = (own: Manifest, others: readonly Manifest[]): readonly BytePath[] => [
	...new Set(others.flatMap(other => [...other.keys()].filter(path => !own.has(path)))),
];
