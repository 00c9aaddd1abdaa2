/** Runs the writer (writer.ts) on lab hosts while a test injects a fault. */
import {type ExecutionContext} from 'ava';
import {ROOT} from '../cluster/cluster.ts';
import {type Host} from '../lab/lab-host.ts';
import {WRITER_LIMIT_MS, writerPath} from '../programs.ts';
import {waitFor} from '../wait-for.ts';
import {type WriterReport} from './writer.ts';

const STOP_FILE = '/run/stop-writing';
/** See writer.ts. */
const THROTTLE_FILE = '/run/rest-writing';

/** Returns how many rounds the host's writer has completed; 0 if that cannot be read now. */
const readRounds = async (host: Host): Promise<number> =>
	Number((await host.exec(['cat', `${ROOT}/now-${host.name}`])).stdout);

/** Waits until each host's writer has completed another two rounds, so that one of them began after this call. */
export const waitForProgress = async (hosts: readonly Host[]): Promise<void> => {
	for (const host of hosts) {
		const first = await waitFor(async () => (await readRounds(host)) || false, {
			what: `${host.name} has written`,
		});
		await waitFor(async () => (await readRounds(host)) > first + 1, {what: `${host.name} writes`});
	}
};

/**
 * Starts a writer on each host, runs the action once all of them write, and stops them.
 * @param action Gets a function that throttles the writers. Call it once the fault has met operations in flight.
 * @returns The writers' reports, in the order of `hosts`.
 * @throws Error if a writer exits abnormally, and the errors of `action`.
 */
export const runWriters = async (
	hosts: readonly Host[],
	action: (throttle: () => Promise<unknown>) => Promise<void>,
): Promise<readonly WriterReport[]> => {
	for (const host of hosts) await host.shell(`rm -f ${STOP_FILE} ${THROTTLE_FILE} ${ROOT}/*-${host.name}`);
	const writers = hosts.map(async host =>
		host.exec(['node', writerPath, ROOT, host.name, STOP_FILE], {timeoutMs: WRITER_LIMIT_MS}),
	);
	try {
		await waitForProgress(hosts);
		await action(async () => Promise.all(hosts.map(async host => host.writeFile(THROTTLE_FILE, ''))));
	} finally {
		for (const host of hosts) await host.writeFile(STOP_FILE, '');
	}
	return (await Promise.all(writers)).map(({exitCode, stdout, stderr}) => {
		if (exitCode !== 0) throw new Error(`a writer failed: ${stderr}`);
		// Cast: writer.ts prints its report.
		return JSON.parse(stdout) as WriterReport;
	});
};

/** Runs an action beside throttled writers on these hosts, and asserts that no write fails, is lost or is repeated. */
export const checkWritersUndisturbed = async (
	t: ExecutionContext,
	hosts: readonly Host[],
	action: () => Promise<void>,
): Promise<void> => {
	const reports = await runWriters(hosts, async throttle => {
		await throttle();
		await action();
	});
	for (const report of reports) t.deepEqual([report.failures, report.lost, report.duplicates], [[], [], 0]);
};
