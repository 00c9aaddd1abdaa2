/** Resolves host names for connections, so that a slow or silent name server delays only the first one. */
import dns, {type LookupAddress} from 'node:dns';
import {type LookupFunction} from 'node:net';
import {promisify} from 'node:util';
import {withTimeout} from './wait.ts';

/** If the resolver needs longer, a name is assumed to be unchanged. */
export const LOOKUP_TIMEOUT_MS = 250;

const lastAnswers = new Map<string, LookupAddress[]>();
/** A lookup cannot be cancelled, and occupies a thread of the pool. So each name has only one at a time. */
const pendingLookups = new Map<string, Promise<LookupAddress[]>>();

const askResolver = async (name: string): Promise<LookupAddress[]> => {
	try {
		const addresses = await promisify(dns.lookup)(name, {all: true, hints: dns.ADDRCONFIG});
		lastAnswers.set(name, addresses);
		return addresses;
	} catch (error) {
		// Not EAI_AGAIN, which means that no name server has responded.
		if ((error as NodeJS.ErrnoException).code === dns.NOTFOUND) lastAnswers.delete(name);
		throw error;
	} finally {
		pendingLookups.delete(name);
	}
};

/**
 * The `lookup` option of a socket. It asks the resolver each time, and uses the previous answer if that is slow: the
 * resolver waits 5 s for each silent name server (resolv.conf(5)), which is longer than most timeouts of connections.
 */
export const lookupName: LookupFunction = (name, {all}, callback) => {
	const lookup = pendingLookups.getOrInsertComputed(name, askResolver);
	withTimeout(lookup, LOOKUP_TIMEOUT_MS, () => lastAnswers.get(name))
		.then(async addresses => addresses ?? lookup)
		.then(
			addresses =>
				all === true
					? callback(null, addresses)
					: callback(null, addresses[0]!.address, addresses[0]!.family),
			(error: unknown) => callback(error as NodeJS.ErrnoException, []),
		);
};
