/** Paths of the programs that native tests start. */
import {fileURLToPath} from 'node:url';

// This file runs as dist/native-tests/support/programs.js.
const resolveBinPath = (name: string): string => fileURLToPath(new URL(`../../bin/${name}`, import.meta.url));

export const hekafsdPath = resolveBinPath('hekafsd.js');
export const hfsConfigPath = resolveBinPath('hfs-config.js');
/** Root of the clone. */
export const repositoryPath = fileURLToPath(new URL('../../../', import.meta.url));
/** The files that `scripts/other-gluster.sh` downloaded, to be overlaid on /usr. */
export const otherGlusterPath = fileURLToPath(new URL('../../../.other-gluster/usr', import.meta.url));
export const crashWriterPath = fileURLToPath(new URL('./clients/crash-writer.js', import.meta.url));
/** See native-tests/support/clients/writer.ts. */
export const writerPath = fileURLToPath(new URL('./clients/writer.js', import.meta.url));
/** Timeout for writer.js, which exits by itself after five minutes. */
export const WRITER_LIMIT_MS = 330_000;
/** See native-tests/checker/client.ts. */
export const checkerClientPath = fileURLToPath(new URL('../checker/client.js', import.meta.url));
/** See native-tests/support/clients/locks.py. */
export const locksPath = `${repositoryPath}/native-tests/support/clients/locks.py`;
export const userPath = `${repositoryPath}/native-tests/support/clients/user.py`;
/** See native-tests/support/clients/agent.py. */
export const agentPath = `${repositoryPath}/native-tests/support/clients/agent.py`;
export const workloadPath = `${repositoryPath}/native-tests/support/clients/workload.py`;
export const holdTruncationPath = `${repositoryPath}/native-tests/support/faults/hold-truncation.py`;
/** See native-tests/support/faults/wrong-clock.c. */
export const wrongClockSourcePath = `${repositoryPath}/native-tests/support/faults/wrong-clock.c`;

const READ_ALL = '+dac_read_search';
/**
 * Command prefix that runs as the user `nobody`, with CAP_DAC_READ_SEARCH because the clone may be in root's home
 * directory.
 */
export const asNobody: readonly string[] = [
	'setpriv',
	...['--reuid', '65534', '--regid', '65534', '--clear-groups'],
	...['--inh-caps', READ_ALL, '--ambient-caps', READ_ALL, '--'],
];

/** With this environment glibc overwrites freed memory, so that a use after free crashes every time. */
export const CHECKED_HEAP = {GLIBC_TUNABLES: 'glibc.malloc.tcache_count=0:glibc.malloc.perturb=165'};

/** The files of the package etckeeper, which `run-tests` unpacks. */
export const etckeeperPath = fileURLToPath(new URL('../../../.unpacked-etckeeper', import.meta.url));
