/** For `node --import`: kills the process before its Nth call that renames, removes or syncs. N is KILL_AT_CALL. */
import fs from 'node:fs';
import {syncBuiltinESMExports} from 'node:module';

let remaining = Number(process.env['KILL_AT_CALL']);
for (const name of ['renameSync', 'unlinkSync', 'rmdirSync', 'fsyncSync', 'fdatasyncSync'] as const) {
	const call = fs[name] as (...args: unknown[]) => void;
	fs[name] = (...args: unknown[]): void => {
		if (--remaining === 0) process.kill(process.pid, 'SIGKILL');
		call(...args);
	};
}
syncBuiltinESMExports();
