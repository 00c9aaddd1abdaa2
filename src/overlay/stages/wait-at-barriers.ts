/** Makes path lookups and listings wait while a transaction changes their top-level directory (ADR-0096). */
import {type Caller, type FilesystemOps, RETRY_LATER} from '../../fuse/filesystem.ts';
import {BarrierTable} from '../../store/lease/barrier-table.ts';
import {isErrno, Errno} from '../../system/posix/errno.ts';
import {readFileOrEmpty} from '../../system/posix/process-status.ts';
import {decodeStatx, type StatxSummary} from '../../system/posix/statx.ts';
import {monotonicMs} from '../../system/util/steady-clock.ts';
import {type ThreadContext} from '../context.ts';

/** For this long after a barrier, a lookup may belong to a path walk that began before it. */
const RECHECK_MS = 10_000;
/** CAP_DAC_OVERRIDE and CAP_DAC_READ_SEARCH (linux/capability.h). */
const SEARCH_CAPABILITIES = 0b110n;

/** Whether a caller has search permission on a directory, as in path_resolution(7). Unknown groups match. */
const maySearch = (caller: Caller, {mode, uid, gid}: StatxSummary): boolean => {
	if ((mode & 0o111) === 0o111) return true;
	const status = readFileOrEmpty(`/proc/${caller.pid}/status`);
	const [, groups, capabilities] = /^Groups:(.*)$[^]*^CapEff:\s*(\w+)/m.exec(status) ?? [];
	const isMember = caller.gid === gid || groups?.split(/\s+/).includes(String(gid)) !== false;
	if ((mode & (caller.uid === uid ? 0o100 : isMember ? 0o010 : 0o001)) !== 0) return true;
	// Capabilities in another user namespace do not apply to this mount.
	return (
		(BigInt(`0x${capabilities ?? 0}`) & SEARCH_CAPABILITIES) !== 0n &&
		readFileOrEmpty(`/proc/${caller.pid}/uid_map`) === readFileOrEmpty('/proc/self/uid_map')
	);
};

/** Without the mount, the next stages retry or use the mirror. */
const ignoreUnavailable = (result: 0 | Errno): 0 | Errno => (result === Errno.ENOTCONN ? 0 : result);

/** Stage that parks the reads at a barrier, so that they occupy no thread. Changes wait in `LeaseClient.announce`. */
export const withBarriers = (
	ops: FilesystemOps,
	{lease, guard}: Pick<ThreadContext, 'lease' | 'guard'>,
	barriers: Pick<BarrierTable, 'barredAtMs'>,
): FilesystemOps => {
	const wait = (nodeid: number, name?: Buffer): 0 | Errno => {
		const result = guard.memoryOnly ? 0 : lease.checkBarrier(nodeid, name);
		return result === Errno.EAGAIN ? RETRY_LATER : result;
	};

	/** The kernel has checked the directory's mode before the wait, but the new mode may protect the new files. */
	const checkAccess = (caller: Caller, parent: number): 0 | Errno => {
		if (caller.uid === 0 || guard.memoryOnly || monotonicMs() - barriers.barredAtMs > RECHECK_MS) return 0;
		const reply = ops.getattr(caller, parent, undefined);
		return isErrno(reply) || maySearch(caller, decodeStatx(reply.statx)) ? 0 : Errno.EACCES;
	};

	return {
		...ops,
		lookup(caller, parent, name) {
			const {barredAtMs} = barriers;
			const before = wait(parent, name);
			const entry =
				ignoreUnavailable(before) || checkAccess(caller, parent) || ops.lookup(caller, parent, name);
			// The lookup may have waited for another mount, or a transaction may have begun meanwhile.
			const mayBeLate = !isErrno(entry) && (before === Errno.ENOTCONN || barriers.barredAtMs !== barredAtMs);
			const after = mayBeLate ? ignoreUnavailable(wait(parent, name)) || checkAccess(caller, parent) : 0;
			if (after !== 0 && !isErrno(entry) && entry.nodeid !== 0) ops.undo({nodeid: entry.nodeid});
			return after || entry;
		},
		readdir: (caller, nodeid, ...rest) =>
			ignoreUnavailable(wait(nodeid)) || ops.readdir(caller, nodeid, ...rest),
	};
};
