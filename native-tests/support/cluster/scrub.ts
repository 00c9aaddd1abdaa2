/** Damages replicas behind GlusterFS' back, and runs `hfs_config scrub`. */
import {type QuarantineItem} from '../../../src/repair/quarantine/quarantine-item.ts';
import {type ScrubResult} from '../../../src/membership/scrub-result.ts';
import {ROOT, runHfsConfig} from './cluster.ts';
import {type Host} from '../lab/lab-host.ts';
import {waitFor} from '../wait-for.ts';

/** Only guards against hangs. Beside writers on a saturated machine, a scrub and its repair take minutes. */
const LIMIT_MS = 400_000;

/** The directory that holds a host's mirror of the tree. */
export const MIRROR = '/var/lib/hekafs/copy/tree';

/**
 * Runs a shell script in a server's brick directory. `corrupt FILE...` replaces the first byte with `X`, which changes
 * no attribute that a client sees.
 */
export const inBrick = async (host: Host, script: string): Promise<string> =>
	host.shell(
		`corrupt() { for f; do printf X | dd of="$f" conv=notrunc,nocreat status=none || return; done; }
		cd /var/lib/hekafs/bricks/*/.hekafs/.. && ${script}`,
	);

/** The output of `hfs_config scrub --json`. */
export interface ScrubOutput extends ScrubResult {
	readonly differences: readonly string[];
}

/**
 * Runs a scrub on a host.
 * @throws Error unless the exit code is 3 with unrepaired differences, and 0 without.
 */
export const runScrub = async (host: Host, ...args: readonly string[]): Promise<ScrubOutput> => {
	const {exitCode, stdout, stderr} = await host.hfs(['scrub', '--json', ...args], {timeoutMs: LIMIT_MS});
	const output = exitCode === 0 || exitCode === 3 ? (JSON.parse(stdout) as ScrubOutput) : undefined;
	if (output !== undefined && exitCode === (output.unrepaired === 0 ? 0 : 3)) return output;
	throw new Error(`${host.name}: hfs_config scrub: exit ${exitCode ?? 'none'}\n${stdout}${stderr}`);
};

/** Lists the quarantined versions whose path starts with a prefix. */
export const listQuarantined = async (host: Host, prefix: string): Promise<readonly QuarantineItem[]> => {
	const items = JSON.parse(await runHfsConfig(host, 'quarantine', 'list', '--json')) as QuarantineItem[];
	return items.filter(({path}) => path.startsWith(prefix));
};

/** Reads a file through the mount, which keeps the node from becoming idle, until its mirror's content begins with `start`. */
export const waitForMirrored = async (host: Host, file: string, start: string): Promise<void> => {
	const script = `test -e ${ROOT}/${file}; head -c ${start.length} ${MIRROR}/${file}`;
	await waitFor(async () => (await host.shell(script)) === start, {
		what: `the mirror of ${host.name} has '${start}' in ${file}`,
	});
};
