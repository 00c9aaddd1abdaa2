/** Makes a host's disk (loop-disk.ts) stall, slow down, turn read-only or fail. */
import {setTimeout as delay} from 'node:timers/promises';
import {type Cluster} from '../cluster/cluster.ts';
import {type Host} from '../lab/lab-host.ts';
import {cutPower} from './loop-disk.ts';

const DIRECTORY = '/var/lib/hekafs';
/** Keeps a mistake in a test from damaging the machine's own disk. Loop devices have major number 7. */
const REQUIRE_LOOP_DEVICE = `[ "$(stat -c %Hd ${DIRECTORY})" = 7 ] || exit 1`;
/** A slow disk completes its queued writes once in this interval. */
const SLOW_INTERVAL_MS = 1700;

/** Stalls all writes, as a VM snapshot does. Disposal resumes them. */
export const freezeDisk = async (host: Host): Promise<AsyncDisposable> => {
	await host.shell(`${REQUIRE_LOOP_DEVICE}; fsfreeze --freeze ${DIRECTORY}`);
	return {
		[Symbol.asyncDispose]: async () => {
			await host.run(['fsfreeze', '--unfreeze', DIRECTORY]);
		},
	};
};

/** Delays each write by up to `SLOW_INTERVAL_MS`, which is too short for a stall. Disposal ends that. */
export const slowDownDisk = (host: Host): AsyncDisposable => {
	const state = {isEnded: false};
	const cycling = (async () => {
		while (!state.isEnded) {
			await using _frozen = await freezeDisk(host);
			await delay(SLOW_INTERVAL_MS);
		}
	})();
	return {
		[Symbol.asyncDispose]: async () => {
			state.isEnded = true;
			await cycling;
		},
	};
};

/** Reports an error to ext4, which turns the filesystem read-only. Only `rebootHost` undoes this. */
export const makeDiskReadOnly = async (host: Host): Promise<void> => {
	await host.shell(
		`${REQUIRE_LOOP_DEVICE}; mount -o remount,errors=remount-ro ${DIRECTORY} &&
		echo test >/sys/fs/ext4/loop$(stat -c %Ld ${DIRECTORY})/trigger_fs_error`,
	);
};

/** Makes every write fail with EIO (EXT4_IOC_SHUTDOWN, after a flush). Only `rebootHost` undoes this. */
export const makeDiskFail = async (host: Host): Promise<void> => {
	const script = `import fcntl, os, struct; fcntl.ioctl(os.open('${DIRECTORY}', os.O_RDONLY), 0x8004587d, struct.pack('I', 0))`;
	await host.shell(`${REQUIRE_LOOP_DEVICE}; python3 -c "$1"`, [script]);
};

/** Cuts the host's power and starts it again, which mounts its disk afresh. */
export const rebootHost = async (cluster: Cluster, host: Host): Promise<void> => {
	await cutPower([host]);
	await cluster.boot(host);
};
