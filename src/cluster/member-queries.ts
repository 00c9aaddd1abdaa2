/** Asks all members what a deployment must know about them: whether they have hooks, and the IDs of their accounts. */
import pLimit from 'p-limit';
import {type DeclaredAccount, type NodeAccounts} from '../deploy/plan/owners.ts';
import {type NodeUuid} from '../membership/ids.ts';
import {parseReport, type StatusReport} from '../membership/report.ts';
import {HekafsError} from '../system/errors.ts';
import {runDiagnosticCommand} from '../system/subprocess/command.ts';
import {LOOKUP_TIMEOUT_MS} from '../system/util/accounts.ts';
import {type PeerClient} from './api/peer-client.ts';
import {type Service} from './api/routes.ts';
import {NO_FOLLOWERS} from '../delivery/rollout/hook-reports.ts';

const STATUS_TIMEOUT_MS = 1000;
/** A missing name takes two lookups. */
const ACCOUNTS_TIMEOUT_MS = 3 * LOOKUP_TIMEOUT_MS;
const CONCURRENT_LOOKUPS = 4;
/** The exit code of getent(1) for an unknown key. */
const NOT_FOUND = 2;

/** @returns The fields of the account; none if there is no such account. @throws HekafsError if the lookup fails. */
const lookUp = async (database: DeclaredAccount['database'], key: string): Promise<readonly string[]> => {
	const {exitCode, stdout} = await runDiagnosticCommand('getent', [database, '--', key], LOOKUP_TIMEOUT_MS);
	if (exitCode === 0) return stdout.split(':');
	if (exitCode === NOT_FOUND) return [];
	throw new HekafsError('HEKAFS_PROGRAM_FAILED', `getent ${database} has failed`);
};

/** Uses no cache, because the administrator corrects an ID and then tries again. */
const lookUpAll = async (
	declared: readonly DeclaredAccount[],
): Promise<NonNullable<NodeAccounts['accounts']>> =>
	pLimit(CONCURRENT_LOOKUPS).map(declared, async ({database, name, id}) => {
		const [, , own] = await lookUp(database, name);
		if (own !== undefined) return {id: Number(own), holder: null};
		const [holder = null] = id === null ? [] : await lookUp(database, String(id));
		return {id: null, holder};
	});

/** A node that is down, hangs or is too old has no answer. */
const orUnanswered = async <T>(request: Promise<T>): Promise<T | null> =>
	request.catch((error: unknown) => {
		if (error instanceof HekafsError) return null;
		throw error;
	});

/** A plugin that cannot be loaded may be a hook. */
const mayHaveHooks = ({plugins}: StatusReport): boolean =>
	plugins !== null && plugins.hooks.length + plugins.problems.length > 0;

/** Creates the handlers. @param listReports Returns the members' last reports, which can be a minute old. */
export const createMemberQueries = (
	getReport: () => StatusReport,
	listReports: () => readonly StatusReport[],
	client: Pick<PeerClient, 'sendOnce'>,
	followers = NO_FOLLOWERS,
): Service<'memberQueries'> => {
	const listJoined = () => getReport().members.filter(({joined}) => joined !== false);
	const askForHooks = async (node: NodeUuid): Promise<boolean> => {
		const reply = await orUnanswered(client.sendOnce(node, '/v1/peer/status', {}, STATUS_TIMEOUT_MS));
		const read = reply && parseReport(Buffer.from(JSON.stringify(reply)));
		return read?.kind === 'report' && mayHaveHooks(read.report);
	};
	return {
		async hasHooks({line}) {
			const isKnown = [getReport(), ...listReports()].some(mayHaveHooks) || followers.mayBeFailingOver('');
			const asked = isKnown ? [] : listJoined().filter(({answers}) => answers !== false);
			const askFollowers = async (): Promise<boolean> =>
				!isKnown &&
				(await followers.list()).some(
					({goneMs, hooks, mayHaveHooks: isUnknown}) =>
						goneMs === null && (hooks.length > 0 || isUnknown === true),
				);
			const answers = await Promise.all([askFollowers(), ...asked.map(async ({uuid}) => askForHooks(uuid))]);
			line(JSON.stringify(isKnown || answers.includes(true) || followers.mayBeFailingOver('')));
			return {text: ''};
		},
		lookUpAccounts: async ({accounts}) => ({accounts: await lookUpAll(accounts)}),
		async compareAccounts({accounts}, {line}) {
			const ask = async (node: NodeUuid) =>
				(await client.sendOnce(node, '/v1/peer/accounts', {accounts}, ACCOUNTS_TIMEOUT_MS)).accounts;
			const requests = [
				{node: getReport().node.uuid, reply: orUnanswered(lookUpAll(accounts))},
				// A node that has just returned would otherwise escape the comparison.
				...listJoined().map(({uuid}) => ({node: uuid, reply: orUnanswered(ask(uuid))})),
			];
			const nodes = await Promise.all(requests.map(async ({node, reply}) => ({node, accounts: await reply})));
			for (const each of nodes) line(JSON.stringify(each satisfies NodeAccounts));
			return {text: ''};
		},
	};
};
