/** Stores the roster and the names of deployments on a member's own disk. */
import {readFileSync} from 'node:fs';
import {join} from 'node:path';
import * as z from 'zod';
import {decodeJson} from '../../membership/decode.ts';
import {formatSchema} from '../../membership/schema.ts';
import {describeErrorInline} from '../../system/errors.ts';
import {hasErrorCode} from '../../system/posix/errno.ts';
import {replaceFileAsync} from '../../system/util/replace-file.ts';
import {loggedDeploymentsSchema} from './deployment-log.ts';
import {rosterEntriesSchema} from './protocol.ts';

const NAME = 'roster.json';

const fileSchema = z.object({
	format: formatSchema,
	entries: rosterEntriesSchema,
	deployments: loggedDeploymentsSchema,
});
type SavedRoster = Omit<z.output<typeof fileSchema>, 'format'>;

/** A damaged file counts as empty, because the other members have copies. */
export const readRosterFile = (directory: string, log: (text: string) => void): SavedRoster => {
	try {
		const decoded = decodeJson(readFileSync(join(directory, NAME)), fileSchema, Infinity);
		if (!decoded.ok) throw new Error(decoded.problem);
		return decoded.value;
	} catch (error) {
		if (!hasErrorCode(error, 'ENOENT'))
			log(`ignoring the roster ${join(directory, NAME)}: ${describeErrorInline(error)}`);
		return {entries: [], deployments: []};
	}
};

/** Throws as `replaceFileAsync`. */
export const writeRosterFile = async (directory: string, saved: SavedRoster): Promise<void> =>
	replaceFileAsync(join(directory, NAME), JSON.stringify({format: 1, ...saved}));
