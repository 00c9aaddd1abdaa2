/** The symbolic link in `.hekafs` that leads to this machine's own directory. */
import {hostname} from 'node:os';

export const LOCAL_LINK_NAME = 'local';
export const LOCAL_LINK_PATH = `.hekafs/${LOCAL_LINK_NAME}`;

/** Returns a machine's own directory. It has the host name, so that a repository can name it, and a replacement inherits it. */
export const getLocalDirectory = (host = hostname()): string => `nodes/${host}`;

/** Returns the link's target. */
export const getLocalLinkTarget = (): Buffer => Buffer.from(`../${getLocalDirectory()}`);
