/** Tells the holder of a grant that a command works only on a member. */
import {accessSync} from 'node:fs';
import {type Command} from 'commander';
import {HekafsError} from '../system/errors.ts';
import {ignoreSystemError} from '../system/posix/errno.ts';

/** These need neither hekafsd nor a credential. */
const STANDALONE = ['redeem', 'render', 'version', 'completion'];

/** @param name The command, such as `grant list`. */
export const needsMemberError = (name: string): HekafsError =>
	new HekafsError('HEKAFS_USAGE', `${name} does not work with a grant`, {
		remedy:
			'Run it as root on a member, without HEKAFS_GRANT and HEKAFS_GRANT_FILE. A grant can use status, apply, edit, undo, validate, log, history, show, diff and follow.',
	});

/**
 * Call before a command runs. Where hekafsd can be reached, a credential in the environment does not matter.
 * @throws HekafsError HEKAFS_USAGE
 */
export const requireGrantSupport = (command: Command, getSocketPath: () => string): void => {
	if ((process.env['HEKAFS_GRANT'] ?? process.env['HEKAFS_GRANT_FILE']) === undefined) return;
	if (STANDALONE.includes(command.name()) || command.options.some(({long}) => long === '--grant')) return;
	if (ignoreSystemError(() => (accessSync(getSocketPath()), true)) === true) return;
	throw needsMemberError(
		[command.parent?.parent && command.parent.name(), command.name()].filter(Boolean).join(' '),
	);
};
