/** Rejects UID and GID ranges, as written by hfs_add_tenant, that are invalid or overlap those of another tenant. */
import {readdirSync, readFileSync} from 'node:fs';
import {join} from 'node:path';

export const paths = ['tenants/*/uid_range', 'tenants/*/gid_range'];

const MAX_ID = 4294967294;

const parse = (text, what) => {
	const match = /^([1-9]\d{0,9}) ([1-9]\d{0,9})\n?$/.exec(text);
	const [low, high] = match === null ? [] : [Number(match[1]), Number(match[2])];
	if (match === null || low > high || high > MAX_ID)
		throw new Error(`${what} is not a valid range: expected two numbers, LOW HIGH, from 1 to ${MAX_ID}`);
	return {low, high};
};

const isRange = text => {
	try {
		return parse(text, '') !== undefined;
	} catch {
		return false;
	}
};

/** Returns undefined if the tenant or its range file does not exist. */
const readIfExists = file => {
	try {
		return readFileSync(file, 'utf8');
	} catch (error) {
		if (error.code === 'ENOENT' || error.code === 'ENOTDIR') return undefined;
		throw error;
	}
};

/** Other files are read below `root`, because a rename that waits for this validator may lock the directory in the mount point. */
export default ({path, text, root}) => {
	const [, tenant, kind] = path.split('/');
	const {low, high} = parse(text, path);
	// A repair ignores other invalid ranges; otherwise two of them would block each other's repair.
	const isRepair = !isRange(readIfExists(join(root, path)) ?? text);
	for (const other of readdirSync(join(root, 'tenants'))) {
		if (other === tenant) continue;
		const theirs = readIfExists(join(root, 'tenants', other, kind));
		if (theirs === undefined || (isRepair && !isRange(theirs))) continue;
		const range = parse(theirs, `tenants/${other}/${kind}`);
		if (low > range.high || high < range.low) continue;
		// A rename is validated while the tenant still has its old name, so it cannot be told apart from a copy.
		const hint =
			low === range.low && high === range.high
				? '; to rename a tenant, move it out of tenants first, and then back under the new name'
				: '';
		throw new Error(
			`${low} to ${high} overlaps with ${range.low} to ${range.high} of tenant '${other}'${hint}`,
		);
	}
};
