/** Loads and checks this node's key and keyring. */
import {stat} from 'node:fs/promises';
import {type NodeUuid} from '../../membership/ids.ts';
import {type Keyring} from '../../membership/keyring.ts';
import {
	type Credentials,
	keyFilePath,
	keyringFilePath,
	readCredentials,
} from '../../membership/keys/key-store.ts';
import {isExposed, readNodeKey} from '../../membership/keys/node-key.ts';
import {summarizeError} from '../../system/errors.ts';
import {quoteWord} from '../../system/util/quote-word.ts';
import {hfsConfigCommand} from './commands.ts';
import {createFinding, type Finding} from './finding.ts';
import {type Observations} from './observations.ts';

/** The doctor writes no files, but must accept the joins and rotations that a stopped hekafsd has missed. */
const withInMemoryMerge = ({key, keyring}: Credentials): Credentials & {keyring: Keyring} => ({
	key,
	keyring,
	merge(records) {
		this.keyring = this.keyring.merge(records);
	},
});

const damagedFileFinding = (code: 'key-invalid' | 'keyring-invalid', file: string, error: unknown): Finding =>
	createFinding(code, file, summarizeError(error), {
		command: `mv ${quoteWord(file)} ${quoteWord(file)}.damaged`,
	});

/**
 * Loads this node's key and keyring as hekafsd would at its start.
 * @param state hekafsd's `--state`.
 * @returns Neither field if hekafsd has not generated a key yet.
 */
export const loadKeys = async (
	state: string,
	{self, report}: Pick<Observations, 'self' | 'report'>,
): Promise<{readonly credentials?: Credentials; readonly item?: Finding}> => {
	const file = keyFilePath(state);
	const stats = await stat(file).catch(() => undefined);
	try {
		readNodeKey(file);
	} catch (error) {
		if (stats === undefined || !isExposed(stats))
			return {item: damagedFileFinding('key-invalid', file, error)};
		// A rotation needs a mounted filesystem.
		const rotate = report.value?.set == null ? '' : ` && ${hfsConfigCommand(self, 'rotate-key')}`;
		const command = `chown root ${quoteWord(file)} && chmod 600 ${quoteWord(file)}${rotate}`;
		return {item: createFinding('key-exposed', file, summarizeError(error), {command})};
	}
	try {
		const credentials = readCredentials(state);
		return credentials ? {credentials: withInMemoryMerge(credentials)} : {};
	} catch (error) {
		return {item: damagedFileFinding('keyring-invalid', keyringFilePath(state), error)};
	}
};

/** Summarizes the credentials without any key material. Pure. */
export const summarizeKeys = (
	credentials: Credentials | undefined,
	self: NodeUuid | null,
): Observations['keys'] => {
	if (credentials === undefined) return {kind: 'none'};
	const {key, keyring} = credentials;
	if (keyring.isEmpty) return {kind: 'no-keyring'};
	return keyring.findOwner(key.fingerprint) === self
		? {kind: 'member'}
		: {kind: 'not-listed', revocation: keyring.find(key.fingerprint)?.revocation};
};
