/** `hfs_config grant`: gives machines that are not members access to some directories. */
import {closeSync, fsyncSync, lstatSync, openSync, rmSync, writeFileSync} from 'node:fs';
import {hostname} from 'node:os';
import {
	GRANT_NAME,
	type GrantRow,
	grantRowSchema,
	MAX_GRANT_ITEMS,
} from '../../cluster/api/grants-protocol.ts';
import {formatCredential, parseGrantToken} from '../../grants/credential.ts';
import {fullPath} from '../../store/tree/scan.ts';
import {displayPath} from '../../system/util/display-path.ts';
import {EXIT, HekafsError} from '../../system/errors.ts';
import {type BytePath, listAncestors, toBytePath} from '../../system/util/byte-path.ts';
import {excludeFromEtckeeper} from '../../system/util/etckeeper.ts';
import {formatAge} from '../../system/util/format-age.ts';
import {toRootRelativePath} from '../../system/util/paths.ts';
import {renderRows} from '../../system/util/text-table.ts';
import {
	type CommandContext,
	fetchLines,
	parseResponse,
	printResult,
	type RegisterCommand,
	runOperation,
} from '../context.ts';
import {parseOwner} from '../access-options.ts';
import {findLoginUser} from '../files/author.ts';
import {resolvePathArgument} from '../files/history.ts';
import {parseDuration, parseExpiry} from '../files/past-time.ts';
import {fetchStatus} from '../inspect/status.ts';
import {createPainter} from '../terminal.ts';
import {listAccess, type PathAccess, tracePath} from './grant-access.ts';
import {parseTtl, readToken} from './members.ts';

const collect = (value: string, previous: readonly string[] = []): readonly string[] => {
	if (previous.length < MAX_GRANT_ITEMS) return [...previous, value];
	throw new HekafsError('HEKAFS_USAGE', `an option can be given at most ${MAX_GRANT_ITEMS} times`);
};

const describeAuthor = (): string => `${findLoginUser().name}@${hostname()}`;

const requireName = (name: string): string => {
	if (GRANT_NAME.test(name)) return name;
	throw new HekafsError('HEKAFS_USAGE', `invalid name ${JSON.stringify(name)}`, {
		remedy: 'Use up to 63 letters, digits, dots, hyphens and underscores, starting with a letter or digit.',
	});
};

const resolvePath = async (context: CommandContext, mountpoint: string, given: string): Promise<BytePath> =>
	toBytePath(Buffer.from(toRootRelativePath(await resolvePathArgument(context, given), mountpoint)));

/**
 * Returns a directory's path relative to the root, and notes if it does not exist.
 * @throws HekafsError HEKAFS_USAGE if it is outside the filesystem, is no directory, or is reached through a link.
 */
const resolveDirectory = async (
	context: CommandContext,
	mountpoint: string,
	given: string,
): Promise<string> => {
	const path = await resolvePath(context, mountpoint, given);
	for (const each of [...listAncestors(path), path]) {
		const stats = lstatSync(fullPath(mountpoint, each), {throwIfNoEntry: false});
		if (stats === undefined) {
			context.terminal.err(`hfs_config: warning: granting ${displayPath(path)}, which does not exist yet\n`);
			break;
		}
		if (!stats.isDirectory())
			throw new HekafsError('HEKAFS_USAGE', `${displayPath(each)} is not a directory`, {
				remedy: 'A grant covers whole directories, and follows no symbolic link.',
			});
	}
	return path;
};

interface CreateOptions {
	readonly read?: readonly string[];
	readonly deploy?: readonly string[];
	readonly review?: readonly string[];
	readonly owner?: readonly string[];
	readonly expires?: string;
	readonly forgetAfter?: number;
	readonly ttl: string;
}

const parseForgetAfter = (text: string): number => {
	const ms = parseDuration(text);
	if (ms !== undefined && ms > 0) return ms;
	throw new HekafsError('HEKAFS_USAGE', `invalid --forget-after '${text}'`, {
		remedy: 'Give a duration such as 90s, 15m, 2h or 3d.',
	});
};

const registerCreate: RegisterCommand = (group, context) => {
	group
		.command('create')
		.description('Create a grant, and print its single-use token')
		.argument('<name>', 'the name in lists and in the audit log')
		.option(
			'--read <dir>',
			'a directory that the holder may read and follow, with its private files; repeatable',
			collect,
		)
		.option('--deploy <dir>', 'a directory that the holder may review and change; repeatable', collect)
		.option(
			'--review <dir>',
			'a directory that the holder may inspect and plan for, without its private contents; repeatable',
			collect,
		)
		.option(
			'--owner <user:group>',
			'an owner that the holder may set; repeatable, and the first is the default',
			collect,
		)
		.option('--expires <time>', "when the grant ends: a duration (12h, 90d) or a time ('2030-01-31 12:00')")
		.option(
			'--forget-after <duration>',
			'for short-lived followers: forget one after this time without contact',
			parseForgetAfter,
		)
		.option('--ttl <duration>', 'time until the token expires: 90s, 15m, 2h, 3d', '1h')
		.addHelpText(
			'after',
			'\nExample: let a web server read one directory\n  hfs_config grant create web --read nginx | ssh web1 hfs_config grant redeem --out web.grant',
		)
		.action(
			context.wrapAction(async (name: string, options: CreateOptions) => {
				const {read = [], deploy = [], review = [], owner = [], expires, forgetAfter, ttl} = options;
				if (read.length + deploy.length + review.length === 0)
					throw new HekafsError('HEKAFS_USAGE', 'specify a directory with --read, --deploy or --review');
				if (owner.length > 0 && deploy.length === 0)
					throw new HekafsError('HEKAFS_USAGE', '--owner requires --deploy');
				if (forgetAfter !== undefined && read.length === 0)
					throw new HekafsError('HEKAFS_USAGE', '--forget-after requires --read');
				const terms = {
					forgetAfterMs: forgetAfter,
					name: requireName(name),
					owners: owner.map(parseOwner),
					grantExpiresAt: expires === undefined ? undefined : parseExpiry(expires, Date.now()),
				};
				const ttlMs = parseTtl(ttl);
				const {mountpoint} = (await fetchStatus(context)).report;
				const resolve = async (given: string): Promise<string> =>
					resolveDirectory(context, mountpoint, given);
				const [issued] = (await fetchLines(context, '/v1/grant-create', {
					grant: {
						...terms,
						read: await Promise.all(read.map(resolve)),
						deploy: await Promise.all(deploy.map(resolve)),
						review: await Promise.all(review.map(resolve)),
					},
					ttlMs,
					author: describeAuthor(),
				})) as [{token: string; expiresAt: string}];
				printResult(context, issued, `${issued.token}\n`);
				if (context.terminal.errIsTerminal && !context.json())
					context.terminal.err(
						`Valid once until ${issued.expiresAt}. Run \`hfs_config grant redeem\` on the holder's machine, and paste it.\n`,
					);
				return EXIT.ok;
			}),
		);
};

/** @throws HekafsError HEKAFS_USAGE */
const createCredentialFile = (file: string): number => {
	try {
		return openSync(file, 'wx', 0o600);
	} catch (error) {
		throw new HekafsError('HEKAFS_USAGE', `cannot create ${file}`, {
			cause: error,
			remedy: 'The token is still unused. Name a new file in a directory that you can write.',
		});
	}
};

const registerRedeem: RegisterCommand = (group, context) => {
	group
		.command('redeem')
		.description('Exchange a token from standard input for a credential; needs no root and no hekafsd')
		.option(
			'-o, --out <file>',
			'write the credential to this new file, with mode 0600, instead of printing it',
		)
		.option(
			'--server <host:port>',
			'where this machine reaches a member, if not at its own address; repeatable',
			collect,
		)
		.addHelpText(
			'after',
			'\nExample: print a credential, to store as the secret HEKAFS_GRANT of a CI system\n  hfs_config grant redeem',
		)
		.action(
			context.wrapAction(async ({out, server = []}: {out?: string; server?: readonly string[]}) => {
				const token = parseGrantToken(await readToken(context, parseGrantToken));
				// Loaded late, so that the other commands start without HTTP/2.
				const {redeemToken} = await import('../../grants/redeem.ts');
				const fd = out === undefined ? undefined : createCredentialFile(out);
				try {
					if (out !== undefined)
						excludeFromEtckeeper(out, text => context.terminal.err(`hfs_config: ${text}\n`));
					const credential = await redeemToken(token, server, context.signal);
					const [{name}, text] = [credential, formatCredential(credential)];
					if (fd === undefined) printResult(context, {name, credential: text}, `${text}\n`);
					else {
						writeFileSync(fd, `${text}\n`);
						fsyncSync(fd);
						printResult(
							context,
							{name, file: out},
							`Saved the credential of the grant ${name} in ${out!}.\n`,
						);
					}
					return EXIT.ok;
				} catch (error) {
					if (out !== undefined) rmSync(out);
					throw error;
				} finally {
					if (fd !== undefined) closeSync(fd);
				}
			}),
		);
};

const describeContact = ({lastContact}: GrantRow): string => {
	if (lastContact === null) return 'never';
	const {at, machine, address, connections} = lastContact;
	const when = connections > 0 ? 'now' : formatAge(Date.now() - Date.parse(at));
	return `${when}, ${machine} (${address})${connections > 1 ? ` and ${connections - 1} more` : ''}`;
};

type ListedGrant = GrantRow & {readonly access?: readonly PathAccess[]};

const isUnusedToken = ({state, redeemedAt}: GrantRow): boolean => state === 'expired' && redeemedAt === null;

const describeState = (row: GrantRow): string => {
	if (row.state !== 'expired') return row.state;
	return isUnusedToken(row) ? 'token expired' : 'grant expired';
};

const RIGHTS: Readonly<Record<PathAccess['rights'][number], string>> = {
	read: 'read with private files',
	inspect: 'inspect',
	change: 'change',
	redirect: 'replace this link',
};

const describeAccess = ({state, redeemedAt, access = []}: ListedGrant): string => {
	const text = access
		.map(({path, rights}) => `${path}: ${rights.map(right => RIGHTS[right]).join(', ')}`)
		.join('; ');
	if (state === 'active' || state === 'pending') return text;
	const hasCopies =
		state === 'expired' && redeemedAt !== null && access.some(({rights}) => rights.includes('read'));
	return `${hasCopies ? 'may have copies' : 'none'} (was ${text})`;
};

type Columns = Readonly<Record<string, (row: ListedGrant) => string>>;

const DIRECTORY_COLUMNS: Columns = {
	READ: row => row.read.join(','),
	DEPLOY: row => row.deploy.join(','),
	REVIEW: row => row.review.join(','),
	OWNERS: row => row.owners.map(({uid, gid}) => `${uid}:${gid}`).join(','),
};

/** Selects the grants that have access to a path. Throws as `resolvePathArgument` and `tracePath`. */
const selectByPath = async (
	context: CommandContext,
	rows: readonly GrantRow[],
	given: string,
): Promise<readonly ListedGrant[]> => {
	const {mountpoint} = (await fetchStatus(context)).report;
	const reach = tracePath(mountpoint, await resolvePath(context, mountpoint, given));
	return rows.map(row => ({...row, access: listAccess(row, reach)})).filter(({access}) => access.length > 0);
};

const registerList: RegisterCommand = (group, context) => {
	group
		.command('list')
		.description('List the grants with their directories and last contact')
		.argument('[path]', 'only the grants that can read or change this path, or a path below it')
		.option('--all', 'include revoked grants, and those whose token has expired')
		.addHelpText(
			'after',
			'\nExample: find the grants that can read a password\n  hfs_config grant list db/password',
		)
		.action(
			context.wrapAction(async (path: string | undefined, {all}: {all?: true}) => {
				const rows: GrantRow[] = [];
				await runOperation(context, '/v1/grant-list', {}, line =>
					rows.push(parseResponse(line, grantRowSchema)),
				);
				const shown = rows.filter(row => all === true || (row.state !== 'revoked' && !isUnusedToken(row)));
				const grants = path === undefined ? shown : await selectByPath(context, shown, path);
				const columns: Columns = {
					GRANT: row => row.name,
					STATE: describeState,
					...(path === undefined ? DIRECTORY_COLUMNS : {ACCESS: describeAccess}),
					EXPIRES: row => row.expiresAt?.replace(/\.\d+Z$/, 'Z') ?? '',
					'LAST CONTACT': describeContact,
				};
				const paint = createPainter(context.terminal.outColours);
				const table = renderRows([
					Object.keys(columns).map(text => ({text, paint: (t: string) => paint('bold', t)})),
					...grants.map(row => Object.values(columns).map(describe => describe(row) || '-')),
				]);
				printResult(context, {grants}, `${grants.length > 0 ? table.join('\n') : 'No grants.'}\n`);
				return EXIT.ok;
			}),
		);
};

const registerRevoke: RegisterCommand = (group, context) => {
	group
		.command('revoke')
		.description('Revoke a grant permanently; its connections end, and its followers erase their files')
		.argument('<name>', 'the name of the grant; expired grants of that name are revoked too')
		.option('--expired', 'revoke only the expired grants of that name, and keep a newer one')
		.addHelpText('after', '\nExample: after a CI secret was exposed\n  hfs_config grant revoke ci')
		.action(
			context.wrapAction(async (name: string, {expired}: {expired?: true}) => {
				await runOperation(context, expired ? '/v1/grant-revoke-expired' : '/v1/grant-revoke', {
					name: requireName(name),
					author: describeAuthor(),
				});
				return EXIT.ok;
			}),
		);
};

const registerForget: RegisterCommand = (group, context) => {
	group
		.command('forget')
		.description('Stop listing a follower that is gone permanently')
		.argument('<name>', 'a follower, such as web@host1; or a grant, for all its followers that are gone')
		.addHelpText(
			'after',
			'\nExample: after a machine was decommissioned\n  hfs_config grant forget web@host1',
		)
		.action(
			context.wrapAction(async (name: string) => {
				await runOperation(context, '/v1/grant-forget', {name});
				return EXIT.ok;
			}),
		);
};

/** Registers `hfs_config grant` and its commands. */
export const registerGrant: RegisterCommand = (program, context) => {
	const group = program
		.command('grant')
		.description('Let a machine that is not a member read, deploy or review some directories')
		.helpCommand(false);
	for (const register of [registerCreate, registerRedeem, registerList, registerForget, registerRevoke])
		register(group, context);
};
