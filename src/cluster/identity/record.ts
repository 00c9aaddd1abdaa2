/** `machine.json`: the IP address at which the other nodes last reached this machine. A clone inherits the file, but not the address. */
import {isIPv4} from 'node:net';
import {networkInterfaces} from 'node:os';
import path from 'node:path';
import * as z from 'zod';
import {decodeJson, encodeJson} from '../../membership/decode.ts';
import {addressSchema, formatSchema, type Parsed} from '../../membership/schema.ts';
import {replaceFileAsync} from '../../system/util/replace-file.ts';
import {readFileOrEmpty} from '../../system/posix/process-status.ts';

export const MACHINE_FILE = 'machine.json';
const MAX_BYTES = 1024 * 1024;

const recordSchema = z.object({
	format: formatSchema,
	/** The local IP address at which a member reached this node. */
	address: addressSchema,
	/** All local IP addresses at that time. They distinguish a new address from that of an unrelated interface. */
	interfaces: z.array(addressSchema),
	/** The host name at that time. */
	hostname: z.string(),
});
export type MachineRecord = Omit<Parsed<typeof recordSchema>, 'format'>;

/**
 * Loads the record from a state directory.
 * @returns Undefined if the file is missing or damaged. The next confirmed location then writes it again.
 */
export const readMachineRecord = (state: string): MachineRecord | undefined => {
	const bytes = Buffer.from(readFileOrEmpty(path.join(state, MACHINE_FILE)));
	const decoded = decodeJson(bytes, recordSchema, MAX_BYTES);
	return decoded.ok ? decoded.value : undefined;
};

/**
 * Replaces the record in a state directory.
 * @throws As `replaceFileAsync`.
 */
export const writeMachineRecord = async (state: string, record: MachineRecord): Promise<void> =>
	replaceFileAsync(path.join(state, MACHINE_FILE), encodeJson({format: 1, ...record}));

/** Lists the IP addresses of the interfaces that are up, except loopback and link-local ones. */
export const listLocalAddresses = (): readonly string[] =>
	Object.values(networkInterfaces())
		.flatMap(list => list ?? [])
		.filter(({internal, address}) => !internal && !/^(fe80:|169\.254\.)/.test(address))
		.map(({address}) => address);

/** Returns an address of the recorded address's family that this machine has gained since the record was written. */
export const findNewAddress = (
	{address, interfaces}: MachineRecord,
	local: readonly string[],
): string | undefined => local.find(each => !interfaces.includes(each) && isIPv4(each) === isIPv4(address));
