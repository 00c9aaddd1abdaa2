/**
 * Confines what a holder's command asks of hekafsd, and what it gets back. A request that has no rule here is refused.
 * Pure.
 */
import {type ControlBody, type OperationPath} from '../../cluster/api/control-endpoints.ts';
import {type HookReport} from '../../delivery/rollout/hook-reports.ts';
import {mayQuotePem} from '../../deploy/plan/private-keys.ts';
import {WITHHELD} from '../../deploy/plan/validate-proposal.ts';
import {HekafsError} from '../../system/errors.ts';
import {type BytePath, listOutermost, pathToBytes, toBytePath} from '../../system/util/byte-path.ts';
import {toRootRelativePath} from '../../system/util/paths.ts';
import {type Access, confinePath, type Grant, isGranted, listGranted} from '../grant.ts';
import {type CommandSetup} from './protocol.ts';

type HolderScope = Pick<CommandSetup, 'grant' | 'mountpoint'>;

/**
 * Checks a path that is absolute, or relative to the root.
 * @throws HekafsError as `toRootRelativePath` and `confinePath`.
 */
export const confineArgument = ({grant, mountpoint}: HolderScope, access: Access, given: string): BytePath =>
	confinePath(grant, access, toBytePath(Buffer.from(toRootRelativePath(given, mountpoint))));

const allow = <T>(body: T): T => body;

const allowRead = <T extends {readonly path: string}>(
	body: T,
	scope: HolderScope,
): T & {marksPrivate: true} => {
	confineArgument(scope, 'inspect', body.path);
	return {...body, marksPrivate: true};
};

const RULES: {readonly [P in OperationPath]?: (body: ControlBody<P>, scope: HolderScope) => ControlBody<P>} =
	{
		'/v1/log': (body, {grant}) => ({...body, within: listGranted(grant, 'inspect')}),
		'/v1/fleet'({within}, {grant}) {
			const visible = listOutermost(listGranted(grant, 'inspect'));
			return {visible, within: within?.map(path => confinePath(grant, 'inspect', path)) ?? visible};
		},
		'/v1/history': allowRead,
		'/v1/version': (body, scope) => ({
			...allowRead(body, scope),
			isPublicOnly: !isGranted(scope.grant, 'read', confineArgument(scope, 'inspect', body.path)),
		}),
		'/v1/record-read': allow,
		'/v1/past-tree': allowRead,
		'/v1/commit'(body, {grant}) {
			for (const {path, linkOf = path} of body.changes)
				for (const each of [path, linkOf]) confinePath(grant, 'deploy', each);
			return {...body, excluded: body.excluded ?? []};
		},
		'/v1/hook-results': ({id, path = '', timeoutMs, failsFast}, {grant}) => ({
			id,
			path: confinePath(grant, 'deploy', path),
			timeoutMs,
			failsFast,
		}),
		// `validateProposedTree` withholds the output.
		'/v1/validate-tree': allow,
		'/v1/peer-validators': allow,
		'/v1/has-hooks': allow,
		'/v1/accounts': allow,
		'/v1/mirror-coverage': allow,
	};

/** Returns the body to send. @throws HekafsError HEKAFS_REFUSED. */
export const confineRequest = <P extends OperationPath>(
	scope: HolderScope,
	path: P,
	body: ControlBody<P>,
): ControlBody<P> => {
	const rule = RULES[path];
	if (rule === undefined) throw new HekafsError('HEKAFS_REFUSED', `a grant may not use ${path}`);
	return rule(body, scope);
};

/** Whether all files that a hook's patterns match are in the grant's directories. */
const watchesOnly = (grant: Grant, patterns: readonly string[] = []): boolean => {
	const prefixes = listGranted(grant, 'inspect')
		.map(each => `${pathToBytes(each).toString()}/`)
		.filter(each => !/[*?[]/.test(each));
	return patterns.length > 0 && patterns.every(pattern => prefixes.some(each => pattern.startsWith(each)));
};

/** The files in a grant's directories that its holder may not read. `pem`: each satisfies `isOnlyPem`. */
export type UnreadableFiles = 'none' | 'pem' | 'any';

const mayQuote = (message: string, files: UnreadableFiles): boolean =>
	files === 'any' || (files === 'pem' && mayQuotePem(message));

/**
 * Removes from a line of a response what concerns other directories or private files.
 * @param findUnreadable Is called only for the output of a hook.
 */
export const confineLine = async (
	{grant}: HolderScope,
	path: OperationPath,
	line: string,
	findUnreadable: () => Promise<UnreadableFiles>,
): Promise<string> => {
	// Casts: only root can serve the control socket.
	if (path === '/v1/hook-results') {
		const {node, hook, result, problem, patterns, directories} = JSON.parse(line) as HookReport;
		const isOwnFollower = directories?.every(each => isGranted(grant, 'inspect', each)) ?? false;
		// With `unknown`, no plugin has run.
		const isShown =
			problem === null ||
			((isOwnFollower || watchesOnly(grant, patterns)) &&
				(result === 'unknown' || !mayQuote(problem, await findUnreadable())));
		return JSON.stringify({
			node,
			hook,
			result,
			problem: isShown ? problem : `${WITHHELD}; see the log of that node`,
		} satisfies HookReport);
	}
	if (path !== '/v1/log' && path !== '/v1/history' && path !== '/v1/version') return line;
	// A node's counter also counts the changes in other directories.
	const value = JSON.parse(line) as {readonly kind?: string};
	const range = value.kind === 'missing' && {from: undefined, to: undefined};
	return JSON.stringify({...value, counter: undefined, ...range});
};
