/**
 * Parsers for option values. Each throws commander's InvalidArgumentError with a sentence that says what is allowed.
 */
import {isIP} from 'node:net';
import {resolve} from 'node:path';
import {type CommanderError, InvalidArgumentError} from 'commander';
import {HekafsError} from '../../system/errors.ts';
import {normalizeAddress} from '../../membership/address.ts';

export type BackendConfig = {readonly kind: 'gluster'} | {readonly kind: 'local'; readonly directory: string};

export interface ListenAddress {
	/** An IP address (IPv6 without brackets) or a name; empty for all addresses of the node's address family. */
	readonly host: string;
	readonly port: number;
}

/** Leaves room below PATH_MAX (4096, including the NUL) for the file names that HekaFS appends. */
const MAX_PATH_BYTES = 3800;
const NAME = /^[A-Za-z0-9]([A-Za-z0-9.-]{0,251}[A-Za-z0-9])?$/;

/** Parses a path and makes it absolute. */
export const parsePath = (value: string): string => {
	if (value === '') throw new InvalidArgumentError('The path must not be empty.');
	if (/\p{Cc}/u.test(value)) throw new InvalidArgumentError('Control characters are not allowed in a path.');
	const path = resolve(value);
	if (Buffer.byteLength(path) > MAX_PATH_BYTES)
		throw new InvalidArgumentError(`The path must not exceed ${MAX_PATH_BYTES} bytes.`);
	return path;
};

/** Parses `gluster` or `local:DIR`. */
export const parseBackend = (value: string): BackendConfig => {
	if (value === 'gluster') return {kind: 'gluster'};
	if (value.startsWith('local:') && value.length > 'local:'.length)
		return {kind: 'local', directory: parsePath(value.slice('local:'.length))};
	throw new InvalidArgumentError('Expected gluster or local:DIR.');
};

/** Creates a parser that accepts one of the given choices. */
export const parseChoice =
	<W extends string>(choices: readonly W[]) =>
	(value: string): W => {
		const choice = choices.find(each => each === value);
		if (choice === undefined) throw new InvalidArgumentError(`Expected one of: ${choices.join(', ')}.`);
		return choice;
	};

const parsePortNumber = (text: string, lowest: number): number => {
	const port = /^[0-9]{1,5}$/.test(text) ? Number(text) : -1;
	if (port < lowest || port > 65_535)
		throw new InvalidArgumentError(`Expected a port number from ${lowest} to 65535.`);
	return port;
};

/** Parses a TCP port from 1 to 65535. */
export const parsePort = (value: string): number => parsePortNumber(value, 1);

const isHost = (text: string): boolean => isIP(text) !== 0 || NAME.test(text);

/** Parses `ADDR:PORT`, `[IPV6]:PORT`, or `:PORT` for all addresses. Port 0 selects any free port. */
export const parseListen = (value: string): ListenAddress => {
	const match = /^(?:\[([^\]]*)\]|([^:]*)):([0-9]*)$/.exec(value);
	if (match === null)
		throw new InvalidArgumentError('Expected ADDR:PORT, such as 0.0.0.0:8080 or [::1]:8080.');
	const [, bracketed, plain = '', port = ''] = match;
	if (bracketed !== undefined && isIP(bracketed) !== 6)
		throw new InvalidArgumentError('Expected an IPv6 address between the brackets.');
	const host = bracketed ?? plain;
	if (host !== '' && !isHost(host))
		throw new InvalidArgumentError('Expected an IP address or a host name before the port.');
	return {host, port: parsePortNumber(port, 0)};
};

/** Parses the name or address by which other nodes reach this one. The value is written into volfiles. */
export const parseAddress = (value: string): string => {
	if (!isHost(value) || value.includes('%'))
		throw new InvalidArgumentError('Expected an IP address or a host name.');
	if (['0.0.0.0', '::0'].includes(normalizeAddress(value)))
		throw new InvalidArgumentError(
			'Other nodes cannot reach a wildcard address; use the name or address of this node.',
		);
	return value;
};

const parseDecimal = (value: string): number =>
	/^[0-9]{1,6}(\.[0-9]{1,3})?$/.test(value) ? Number(value) : Number.NaN;

/** Creates a parser for a duration in seconds, with up to three decimals and inclusive bounds. */
export const parseSeconds =
	(lowest: number, highest: number) =>
	(value: string): number => {
		const seconds = parseDecimal(value);
		if (!(seconds >= lowest && seconds <= highest))
			throw new InvalidArgumentError(`Expected a number of seconds from ${lowest} to ${highest}.`);
		return seconds;
	};

/** Creates a parser for an integer with inclusive bounds. */
export const parseCount =
	(lowest: number, highest: number) =>
	(value: string): number => {
		const count = parseDecimal(value);
		if (!Number.isInteger(count) || count < lowest || count > highest)
			throw new InvalidArgumentError(`Expected an integer from ${lowest} to ${highest}.`);
		return count;
	};

/**
 * Converts commander's usage error into a HekafsError with code HEKAFS_USAGE.
 * @param help The command that shows the usage, such as `hekafsd --help`.
 */
export const toUsageError = (error: CommanderError, help: string): HekafsError => {
	const suggestion = /\n\(?(Did you mean .*\?)\)?$/s.exec(error.message);
	const [whole, question] = suggestion ?? ['', undefined];
	const text = error.message
		.slice(0, error.message.length - whole.length)
		.replace(/^error: /, '')
		// A value on the command line may contain control characters.
		.replaceAll(/\p{Cc}/gu, ' ');
	// Commander's format is "option '--x <y>' argument 'v' is invalid. <message of the parser>".
	const invalid = /^(.* is invalid)\. (.*)$/.exec(text);
	const advice = question ?? invalid?.[2];
	return new HekafsError('HEKAFS_USAGE', (invalid?.[1] ?? text).replace(/\.$/, ''), {
		remedy: [...(advice === undefined ? [] : [advice]), `See: ${help}`].join(' '),
	});
};

/** Node's setuid and setgid accept no larger ID. */
const MAX_ID = 2 ** 31 - 1;

/**
 * Accepts an account name or `UID:GID`. Does not check that the account exists.
 * @throws InvalidArgumentError for anything else, including a UID without a GID.
 */
export const parseUser = (value: string): string => {
	const isNumeric = /^\d+:\d+$/.test(value) && value.split(':').every(id => Number(id) <= MAX_ID);
	if (isNumeric || /^[a-z_][\w.@-]*$/i.test(value)) return value;
	throw new InvalidArgumentError('Expected an account name, or UID:GID such as 990:990.');
};
