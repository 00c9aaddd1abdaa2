/** Describes any number of changed paths in a request of bounded size. Pure. */
import {assumeBytePath, type BytePath} from '../../system/util/byte-path.ts';

/** A member of 0.6.0 accepts 4 KiB for the whole request. */
const SUMMARY_BYTES = 1536;

const measure = (path: BytePath): number => Buffer.byteLength(JSON.stringify(path)) + 1;

/** @param paths At or below `directory`. */
const summarizeBelow = (directory: BytePath, paths: readonly BytePath[], bytes: number): BytePath[] => {
	const children = Map.groupBy(
		paths.filter(path => path !== directory),
		path => assumeBytePath(path.slice(0, `${path}/`.indexOf('/', directory.length + 1))),
	);
	const spareBytes = [...children.keys()].reduce((rest, child) => rest - measure(child), bytes);
	if (children.size === 0 || spareBytes < 0) return [directory];
	return [...children].flatMap(([child, below]) =>
		summarizeBelow(child, below, measure(child) + spareBytes / children.size),
	);
};

/** Returns the paths, with a directory in place of its entries where these are too many. Omits the ancestors of others. */
export const summarizePaths = (paths: readonly BytePath[]): BytePath[] =>
	paths.length === 0 ? [] : summarizeBelow('', paths, SUMMARY_BYTES);
