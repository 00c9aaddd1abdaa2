/** Sets the name under which this process appears in other tools. */
import {writeFileSync} from 'node:fs';

/**
 * Sets the name that ps, top, systemctl and the HekaFS journal show instead of "node" or "MainThread". See
 * proc_pid_comm(5).
 * @param name At most 15 bytes.
 */
export const setProcessName = (name: string): void => writeFileSync('/proc/self/comm', name);
