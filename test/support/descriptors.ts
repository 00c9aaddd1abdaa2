/** Counts the test process's open descriptors, to detect leaks. */
import {readdirSync, readlinkSync} from 'node:fs';

/** Counts the descriptors whose path starts with the prefix. Node may open and close other descriptors at any time. */
export const countDescriptors = (prefix: string): number =>
	readdirSync('/proc/self/fd').filter(fd => {
		try {
			return readlinkSync(`/proc/self/fd/${fd}`).startsWith(prefix);
		} catch {
			// Already closed, like the descriptor used for this listing.
			return false;
		}
	}).length;
