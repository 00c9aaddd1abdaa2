/** Replaces the system's resolver for one name. */
import dns from 'node:dns';
import {type LookupFunction} from 'node:net';
import {type ExecutionContext} from 'ava';

/**
 * Until the test ends, resolves a name to 127.0.0.1. For serial tests.
 * @param wait Called for each lookup, which ends or fails with it.
 */
export const stubResolver = (t: ExecutionContext, name: string, wait: () => Promise<unknown>): void => {
	const real = dns.lookup as LookupFunction;
	const lookup: LookupFunction = (host, options, callback) => {
		if (host !== name) real(host, options, callback);
		else
			wait().then(
				() => callback(null, [{address: '127.0.0.1', family: 4}]),
				(error: unknown) => callback(error as Error, []),
			);
	};
	Object.assign(dns, {lookup});
	t.teardown(() => void Object.assign(dns, {lookup: real}));
};
