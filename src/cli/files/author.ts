/** Names the user of a command for the audit log. */
import {hostname} from 'node:os';
import {type Grant} from '../../grants/grant.ts';
import {readLoginUid} from '../../system/posix/login.ts';
import {formatUser, GRANT_PREFIX, GRANT_UID, lookUpAccount} from '../../system/util/accounts.ts';
import {escapeControls, sanitizeText} from '../../system/util/terminal-text.ts';
import {type CommandContext} from '../context.ts';

/**
 * Identifies the user on whose behalf this process runs as root: the login user, or else the one who ran sudo.
 * @returns `uid` is undefined for root itself, and for a name without an account.
 */
export const findLoginUser = (): {readonly name: string; readonly uid: number | undefined} => {
	const login = readLoginUid(process.pid);
	if (login !== undefined) return {name: formatUser(login), uid: login};
	const name = process.env['SUDO_USER'] ?? 'root';
	const uid = name === 'root' ? 0 : Number(lookUpAccount('passwd', name).split(':')[2] ?? 0);
	return {name, uid: uid === 0 ? undefined : uid};
};

/** Returns how the log begins the author of a grant's changes. */
export const formatGrantAuthor = ({name}: Grant): string => `${GRANT_PREFIX}${name} `;

/** Returns this machine's user as `user@host`. */
export const describeLocalUser = (): string =>
	`${process.getuid!() === 0 ? findLoginUser().name : formatUser(process.getuid!())}@${hostname()}`;

/** Returns the author of the user's entries in the log. */
export const identifyAuthor = ({
	holder,
}: CommandContext): {readonly author: string; readonly login: number | undefined} => {
	const author = holder
		? `${formatGrantAuthor(holder.grant)}(${holder.request.author})`
		: describeLocalUser();
	return {author: sanitizeText(escapeControls(author)), login: holder ? GRANT_UID : findLoginUser().uid};
};
