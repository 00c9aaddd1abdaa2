/** `hfs_config token`, `join`, `members`, `remove` and `rotate-key`: the commands that manage which nodes are trusted. */
import {text as readText} from 'node:stream/consumers';
import {EXIT, HekafsError} from '../../system/errors.ts';
import {MAX_TOKEN_TTL_MS, type MemberRow} from '../../cluster/api/control.ts';
import {parseCount} from '../../daemon/settings/config-values.ts';
import {parseToken} from '../../membership/join-token.ts';
import {formatCount} from '../../system/util/format.ts';
import {unwrapSecret} from '../../system/util/pasted-secret.ts';
import {renderRows} from '../../system/util/text-table.ts';
import {
	type RegisterCommand,
	type CommandContext,
	healthExitCode,
	runOperation,
	printResult,
	runQuery,
} from '../context.ts';
import {findNode} from '../find-node.ts';
import {parseDuration} from '../files/past-time.ts';
import {fetchStatus} from '../inspect/status.ts';
import {type Paint, createPainter} from '../terminal.ts';

/** Enough to compare by eye; `--json` has all 64 digits. */
const SHOWN_DIGITS = 16;
const MAX_TOKEN_NODES = 1024;

/** Parses a token's `--ttl`, to ms. @throws HekafsError HEKAFS_USAGE */
export const parseTtl = (text: string): number => {
	const ttlMs = parseDuration(text);
	if (ttlMs !== undefined && ttlMs > 0 && ttlMs <= MAX_TOKEN_TTL_MS) return ttlMs;
	throw new HekafsError('HEKAFS_USAGE', `invalid --ttl '${text}'`, {
		remedy: 'Give a duration between 1s and 30d, such as 90s, 15m, 2h or 3d.',
	});
};

/** Registers `hfs_config token`. */
export const registerToken: RegisterCommand = (program, context) => {
	program
		.command('token')
		.description('Print a token that lets another node join this cluster')
		.option('--nodes <count>', 'how many nodes the token admits', parseCount(1, MAX_TOKEN_NODES), 1)
		.option('--ttl <duration>', 'time until the token expires: 90s, 15m, 2h, 3d', '1h')
		.addHelpText(
			'after',
			'\nExample: let h2 join, without showing the token\n  hfs_config token | ssh h2 hfs_config join',
		)
		.action(
			context.wrapAction(async ({ttl, nodes}: {ttl: string; nodes: number}) => {
				const {err, errIsTerminal} = context.terminal;
				await runOperation(context, '/v1/token', {ttlMs: parseTtl(ttl), nodes}, line => {
					const issued = JSON.parse(line) as {token: string; expiresAt: string};
					printResult(context, issued, `${issued.token}\n`);
					if (errIsTerminal && !context.json())
						err(
							`Valid for ${formatCount(nodes, 'node')} until ${issued.expiresAt}. Run \`hfs_config join\` there, and paste it.\n`,
						);
				});
				return EXIT.ok;
			}),
		);
};

/**
 * Prompts on a terminal, and reads all of standard input otherwise.
 * @param parse Throws HekafsError for an incomplete token. The prompt then continues, since a pasted token may be wrapped.
 */
export const readToken = async (
	{terminal, signal}: CommandContext,
	parse: (token: string) => unknown,
): Promise<string> => {
	const isComplete = (text: string): boolean => {
		try {
			parse(unwrapSecret(text));
			return true;
		} catch (error) {
			if (error instanceof HekafsError) return false;
			throw error;
		}
	};
	const typed = await terminal.ask('Token: ', signal, isComplete);
	return typed === undefined ? readText(process.stdin) : (typed ?? '');
};

/** Registers `hfs_config join`. */
export const registerJoin: RegisterCommand = (program, context) => {
	program
		.command('join')
		.description('Join the cluster that issued a token, and mount its filesystem')
		.argument(
			'[token]',
			'the output of `hfs_config token`; by default from standard input, which other users cannot see',
		)
		.option('--abandon', "give up this node's own filesystem; its brick and mirror are archived")
		.addHelpText(
			'after',
			'\nExample: on h2, after `gluster peer probe h2` on h1\n  ssh h1 hfs_config token | hfs_config join',
		)
		.action(
			context.wrapAction(async (argument: string | undefined, {abandon}: {abandon?: true}) => {
				// Every user can read the command line of a running process.
				process.title = 'hfs_config join';
				const token = unwrapSecret(
					argument === undefined || argument === '-' ? await readToken(context, parseToken) : argument,
				);
				parseToken(token);
				await runOperation(context, '/v1/join', {token, abandon});
				return EXIT.ok;
			}),
		);
};

const fetchMembers = async (context: CommandContext): Promise<readonly MemberRow[]> =>
	JSON.parse(await runQuery(context, '/v1/members')) as readonly MemberRow[];

/** Formats the table of `hfs_config members`. */
const formatMembers = (members: readonly MemberRow[], paint: Paint): string =>
	renderRows([
		['NODE', 'ROLE', 'STATE', 'FINGERPRINT', 'UUID'].map(text => ({text, paint: t => paint('bold', t)})),
		...members.map(({name, local, role, state, fingerprints, uuid}) => [
			local ? `${name} (local)` : name,
			role ?? '-',
			{
				text: state,
				paint: (t: string) => paint(state === 'up' ? 'green' : state === 'down' ? 'red' : 'yellow', t),
			},
			fingerprints.map(each => each.slice(0, SHOWN_DIGITS)).join(',') || '-',
			uuid,
		]),
	])
		.map(line => `${line}\n`)
		.join('');

/** Registers `hfs_config members`. */
export const registerMembers: RegisterCommand = (program, context) => {
	program
		.command('members')
		.description('List the nodes with their role, state and key fingerprint')
		.addHelpText('after', '\nExample: see which peers have not joined yet\n  hfs_config members')
		.action(
			context.wrapAction(async () => {
				const {outColours} = context.terminal;
				const members = await fetchMembers(context);
				printResult(context, {members}, formatMembers(members, createPainter(outColours)));
				return EXIT.ok;
			}),
		);
};

/** Registers `hfs_config remove`. */
export const registerRemove: RegisterCommand = (program, context) => {
	program
		.command('remove')
		.description("Revoke a node's key and erase its copies of the files; a config server is retired first")
		.argument('<node>', 'host name, address, UUID or UUID prefix')
		.option('--keep-files', 'let the node keep its mirror and its archived bricks')
		.option('-v, --verbose', 'show every step of the retirement')
		.addHelpText(
			'after',
			'\nExample: remove a decommissioned or compromised node\n  hfs_config remove node3.example.com',
		)
		.action(
			context.wrapAction(async (name: string, {keepFiles}: {keepFiles?: true}) => {
				const [{report}, rows] = await Promise.all([fetchStatus(context), fetchMembers(context)]);
				// The keyring may list members that glusterd no longer knows.
				const members = [
					...report.members,
					...rows.map(row => ({uuid: row.uuid, addresses: [row.name], connected: false})),
				];
				const {health} = await runOperation(context, '/v1/remove', {
					node: await findNode(name, {...report, members}),
					keepsFiles: keepFiles,
				});
				return healthExitCode(health);
			}),
		);
};

/** Registers `hfs_config rotate-key`. */
export const registerRotateKey: RegisterCommand = (program, context) => {
	program
		.command('rotate-key')
		.description("Replace this node's key and revoke the old one, without interrupting clients")
		.addHelpText('after', '\nExample: after a backup of /var/lib/hekafs was exposed\n  hfs_config rotate-key')
		.action(
			context.wrapAction(async () => {
				await runOperation(context, '/v1/rotate-key', {});
				return EXIT.ok;
			}),
		);
};
