/** Stores a server's `SyncRecord` in its brick, so that the record stays with the pending counters that it is about. */
import {readFile} from 'node:fs/promises';
import {join} from 'node:path';
import {decodeJson, encodeJson} from '../membership/decode.ts';
import {type SetId} from '../membership/ids.ts';
import {NO_SYNC_RECORD, type SyncRecord, syncRecordSchema} from '../membership/replica-status.ts';
import {setIdSchema} from '../membership/schema.ts';
import {orNull} from '../system/backing/files.ts';
import {replaceFileAsync} from '../system/util/replace-file.ts';
import {INDICES_DIRECTORY} from './brick-tree.ts';

const RECORD_PATH = join(INDICES_DIRECTORY, 'hekafs-in-sync');
const MAX_BYTES = 4096;
const fileSchema = syncRecordSchema.extend({setId: setIdSchema});

/**
 * Reads the record of a server set.
 * @returns `NO_SYNC_RECORD` if the brick has none, or that of another set.
 * @throws The system error.
 */
export const readSyncRecord = async (brick: string, setId: SetId): Promise<SyncRecord> => {
	const bytes = await orNull(readFile(join(brick, RECORD_PATH)));
	const decoded = bytes && decodeJson(bytes, fileSchema, MAX_BYTES);
	if (decoded?.ok !== true || decoded.value.setId !== setId) return NO_SYNC_RECORD;
	return {term: decoded.value.term, servers: decoded.value.servers};
};

/**
 * Replaces the record, durably.
 * @throws HekafsError HEKAFS_NO_SPACE, or the system error.
 */
export const writeSyncRecord = async (brick: string, setId: SetId, record: SyncRecord): Promise<void> =>
	replaceFileAsync(join(brick, RECORD_PATH), encodeJson({setId, ...record}));
