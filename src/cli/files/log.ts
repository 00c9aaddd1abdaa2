/** `hfs_config log`: shows the cluster's audit log: who changed what, and when. */
import * as z from 'zod';
import {EXIT, HekafsError} from '../../system/errors.ts';
import {formatUser, GRANT_PREFIX, GRANT_UID, lookUpAccount} from '../../system/util/accounts.ts';
import {escapeControls} from '../../system/util/terminal-text.ts';
import {runOperation, type RegisterCommand, parseResponse} from '../context.ts';
import {resolvePathArgument} from './history.ts';
import {parseNodeUuid} from '../../membership/ids.ts';
import {createNodeNamer, findFormerNode, findNode} from '../find-node.ts';
import {formatSize, formatCount} from '../../system/util/format.ts';
import {AT_HELP, parseSince} from './past-time.ts';
import {fetchStatus} from '../inspect/status.ts';

const lineSchema = z.object({
	after: z
		.object({
			size: z.number(),
			mtimeSec: z.number(),
			mtimeNsec: z.number(),
			mode: z.number(),
			uid: z.number(),
			gid: z.number(),
		})
		.optional(),
	transaction: z
		.object({
			id: z.string(),
			verb: z.string(),
			top: z.string(),
			author: z.string(),
			message: z.string(),
			changes: z.number(),
			beforeMs: z.number(),
			exclude: z.array(z.string()).optional(),
		})
		.optional(),
	kind: z.string(),
	node: z.string(),
	time: z.string(),
	from: z.number().optional(),
	to: z.union([z.string(), z.number()]).optional(),
	operation: z.string().optional(),
	path: z.string().nullable().optional(),
	uid: z.number().optional(),
	login: z.number().optional(),
	pid: z.number().optional(),
	command: z.string().optional(),
	result: z.string().optional(),
	writes: z.number().optional(),
	bytes: z.number().optional(),
	name: z.string().optional(),
	fingerprint: z.string().optional(),
	validator: z.string().optional(),
	author: z.string().optional(),
	paths: z.array(z.string()).optional(),
	grant: z
		.object({
			name: z.string(),
			read: z.array(z.string()),
			deploy: z.array(z.string()),
			review: z.array(z.string()).default([]),
			expiresAt: z.string().nullish(),
		})
		.optional(),
});

/**
 * Resolves a user name or number to a UID.
 * @param passwd Lines in passwd(5) format.
 * @throws HekafsError HEKAFS_USAGE for an unknown name.
 */
export const parseUser = (text: string, passwd: string): number => {
	if (/^\d{1,10}$/.test(text)) return Number(text);
	const row = passwd
		.split('\n')
		.map(line => line.split(':'))
		.find(([name]) => name === text);
	if (row?.[2] !== undefined && /^\d+$/.test(row[2])) return Number(row[2]);
	throw new HekafsError('HEKAFS_USAGE', `unknown user '${text}'`, {
		remedy: 'Use the numeric UID.',
	});
};

/** Converts `--user` to the fields of a query. Throws as `parseUser`. */
const selectUser = (text: string): {readonly uid: number; readonly user: string} => {
	if (text.startsWith(GRANT_PREFIX)) return {uid: GRANT_UID, user: text};
	const uid = parseUser(text, lookUpAccount('passwd', text));
	return {uid, user: formatUser(uid)};
};

/**
 * Parses one line of `/v1/log`.
 * @throws HekafsError HEKAFS_PEER_INVALID for a malformed line.
 */
export const parseLogLine = (json: string): z.infer<typeof lineSchema> => parseResponse(json, lineSchema);

const describeLogLine = (json: string, nodeName: (uuid: string) => string): string => {
	const {kind, node, time, from, to, path, result, transaction, ...entry} = parseLogLine(json);
	const prefix = `${time} ${nodeName(node)}`;
	if (kind === 'missing') return `${prefix} -- records ${from ?? '?'} to ${to ?? '?'} are missing`;
	if (kind === 'cut-off')
		return `${prefix} -- hekafsd restarted after an unclean shutdown; its last records may be missing`;
	if (kind === 'member')
		return `${prefix} -- ${entry.operation ?? '?'} ${entry.name ?? '?'}, key ${entry.fingerprint?.slice(0, 16) ?? '?'}`;
	if (kind === 'read')
		return `${prefix} ${entry.author!} ${entry.operation!} ${entry.paths!.join(', ')} (read private content)`;
	if (kind === 'grant') {
		const {name, expiresAt, ...lists} = entry.grant!;
		const terms = Object.entries(lists).flatMap(([list, paths]) =>
			paths.length > 0 ? [`${list} ${paths.join(', ')}`] : [],
		);
		if (expiresAt != null) terms.push(`expires ${expiresAt}`);
		return `${prefix} -- ${entry.operation!} grant ${name} by ${entry.author!}${entry.operation === 'create' ? `: ${terms.join('; ')}` : ''}`;
	}
	if (transaction !== undefined) {
		const {id, verb, author, message, changes} = transaction;
		if (entry.operation !== verb)
			return `${prefix} ${author} ${to === undefined ? entry.operation! : 'replace'} ${(to ?? path) || '.'}`;
		return `${prefix} ${author} ${verb} ${path || '.'} (${formatCount(changes, 'change')}, ID ${id})${message && `: ${message}`}`;
	}
	const actor = `${entry.uid === undefined ? '?' : formatUser(entry.login ?? entry.uid)} ${entry.command === '' ? '?' : (entry.command ?? '?')}[${entry.pid ?? 0}]`;
	const target = `${path ?? '(no name)'}${to === undefined ? '' : ` -> ${to}`}`;
	if (entry.validator !== undefined)
		return `${prefix} ${actor} write ${target} rejected by ${entry.validator}`;
	const writes = entry.writes !== undefined && entry.writes > 1 ? ` in ${entry.writes} writes` : '';
	const size = entry.bytes === undefined ? '' : ` (${formatSize(entry.bytes)}${writes})`;
	return `${prefix} ${actor} ${entry.operation ?? kind} ${target}${size}${result === 'ok' ? '' : ` ${result ?? ''}`}`;
};

/**
 * Formats one line of `/v1/log` as time, node, user, process, operation, path and result. No field can forge a further
 * line. Throws as `parseLogLine`.
 */
export const formatLogLine = (json: string, nodeName: (uuid: string) => string): string =>
	escapeControls(describeLogLine(json, nodeName));

interface LogOptions {
	readonly follow?: boolean;
	readonly path?: string;
	readonly node?: string;
	readonly user?: string;
	readonly since?: string;
	readonly lines?: string;
	readonly all?: boolean;
	readonly id?: string;
}

const parseLineCount = (text: string): number => {
	if (/^\d{1,9}$/.test(text)) return Number(text);
	throw new HekafsError('HEKAFS_USAGE', `invalid --lines '${text}': expected a number`);
};

/** Registers `hfs_config log`. */
export const registerLog: RegisterCommand = (program, context) => {
	program
		.command('log')
		.description('Show who changed what, and which grants read private files')
		.argument('[path]', 'only this file, or the files below this directory')
		.option('-f, --follow', 'keep printing new changes')
		.option('--path <path>', 'same as the path argument')
		.option('--node <node>', 'only changes made on this node: name, address or UUID')
		.option('--user <user>', 'only changes by this login user, also through sudo: name, UID or grant:NAME')
		.option('--since <time>', `only changes since ${AT_HELP}`)
		.option('--id <id>', 'list the files of one apply, edit, undo, restore or init')
		.option('-n, --lines <count>', 'only the last COUNT lines')
		.option('--all', 'include the lock files of the hfs_* scripts (.hfs-locks); implied by --json')
		.option('--json', 'print each line as a JSON object')
		.addHelpText(
			'after',
			'\nExample: show the last day of changes to a file\n  hfs_config log --since 1d tenants/XYZZY/uid_range',
		)
		.action(
			context.wrapAction(async (argument: string | undefined, options: LogOptions) => {
				if (argument !== undefined && options.path !== undefined)
					throw new HekafsError('HEKAFS_USAGE', 'specify either PATH or --path, not both');
				const {out} = context.terminal;
				const {report} = await fetchStatus(context);
				const nodeName = createNodeNamer(report);
				const {follow, path = argument, node, user, since, lines, all} = options;
				const json = context.json();
				const request = {
					follow: follow ?? false,
					...(options.id !== undefined && {transaction: options.id}),
					reads: true,
					locks: all === true || json,
					...(path !== undefined && {path: await resolvePathArgument(context, path)}),
					// The journals also cover nodes that have left the cluster.
					...(node !== undefined && {
						node: parseNodeUuid(node) ?? findFormerNode(node, report) ?? (await findNode(node, report)),
					}),
					...(user !== undefined && selectUser(user)),
					...(since !== undefined && {sinceMs: parseSince(since, Date.now())}),
					...(lines !== undefined && {lines: parseLineCount(lines)}),
				};
				await runOperation(context, '/v1/log', request, line =>
					out(`${json ? line : formatLogLine(line, nodeName)}\n`),
				);
				return EXIT.ok;
			}),
		);
};
