/** Test helper for maps that are keyed by `BytePath`. */
import {assumeBytePath, type BytePath} from '../../src/system/util/byte-path.ts';

/** Builds a map whose keys are paths, given with one character per byte. */
export const pathMap = <T>(entries: ReadonlyArray<readonly [string, T]>): Map<BytePath, T> =>
	new Map(entries.map(([path, value]) => [assumeBytePath(path), value]));
