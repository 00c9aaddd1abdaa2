/** One crash during a join, a removal or a key rotation: pauses the command, injects the fault, runs the command again, and checks the result. */
import {type NodeUuid} from '../../src/membership/ids.ts';
import {runHfsConfig, ROOT, fetchStatus, PAUSE_DIRECTORY} from '../support/cluster/cluster.ts';
import {type Host} from '../support/lab/lab-host.ts';
import {waitFor} from '../support/wait-for.ts';
import {type Case, type KeyChange} from './cases.ts';
import {type CrashLab, readHostCredentials} from './crash-lab.ts';
import {
	checkBricks,
	checkWriters,
	COMMAND_LIMIT_MS,
	type Result,
	waitForConvergence,
	startWriters,
	stopWriters,
	injectFault,
	waitForPause,
} from './run-case.ts';

interface Scenario {
	/** Runs the command. */
	readonly acting: Host;
	/** Its key is added or revoked. */
	readonly subject: Host;
	/** Arguments of `hfs_config`. */
	readonly args: readonly string[];
	/** The members once the command has succeeded. */
	readonly members: readonly Host[];
}

const prepareScenario = async (lab: CrashLab, change: KeyChange): Promise<Scenario> => {
	const [h1, h2, h3] = [lab.host(1), lab.host(2), lab.host(3)];
	switch (change) {
		case 'join-cluster': {
			const token = (await runHfsConfig(h1, 'token')).trim();
			return {acting: h3, subject: h3, args: ['join', token], members: lab.hosts};
		}
		case 'remove':
			return {acting: h1, subject: h3, args: ['remove', h3.name], members: [h1, h2]};
		case 'rotate-key':
			return {acting: h2, subject: h2, args: ['rotate-key'], members: lab.hosts};
	}
};

/**
 * Waits until all members have persisted the same keyring, and its valid keys are exactly the keys that the members
 * use.
 */
const waitForKeyringConvergence = async (members: readonly Host[], untilMs: number): Promise<void> => {
	await waitFor(
		() => {
			const all = members.map(readHostCredentials);
			if (new Set(all.map(({keyring}) => keyring.digest)).size > 1) throw new Error('the keyrings differ');
			const valid = all[0]!.keyring.validKeys.map(key => `${key.name} ${key.fingerprint}`).toSorted();
			const used = members.map(({name}, i) => `${name} ${all[i]!.key.fingerprint}`);
			if (valid.join() !== used.join()) throw new Error(`valid: ${valid.join()}; in use: ${used.join()}`);
			return true;
		},
		{deadlineMs: Math.max(0, untilMs - performance.now()), intervalMs: 200, what: 'the keyrings converge'},
	);
};

/**
 * Runs one crash case of a keyring change.
 * @param settleLimitMs Time from the restart until all members must be healthy, including the second run of the
 *   command.
 */
export const runKeyCase = async (
	lab: CrashLab,
	tried: Case & {readonly change: KeyChange},
	settleLimitMs: number,
): Promise<Result> => {
	const {change, point, step, fault} = tried;
	const issuer = lab.host(1);
	const {acting, subject, args, members} = await prepareScenario(lab, change);
	const uuid = (await fetchStatus(subject)).node.uuid as NodeUuid;
	const validKeys = (): string =>
		readHostCredentials(acting)
			.keyring.findValidKeys(uuid)
			.map(key => key.fingerprint)
			.join();
	const before = validKeys();
	const directory = `${change}-${point}-${fault}`;
	const writers = await startWriters(lab, directory);

	const pausing = step.startsWith('admit:') ? issuer : acting;
	await pausing.writeFile(`${PAUSE_DIRECTORY}/at`, `${step}\n`);
	const command = acting.hfs(args, {timeoutMs: COMMAND_LIMIT_MS});
	await waitForPause(pausing, step, command);
	await injectFault(lab, fault, acting, issuer);
	const restartedAtMs = performance.now();
	const untilMs = restartedAtMs + settleLimitMs;
	await command;

	await waitForConvergence(lab, lab.hosts.slice(0, 2), false, 'writable', untilMs);
	// A restarted hekafsd completes or rolls back a rotation without the admin.
	if (change === 'rotate-key') await waitForKeyringConvergence(members, untilMs);
	const became = validKeys() === before ? 'the old keyring' : 'the new keyring';
	await runHfsConfig(acting, ...args);
	await waitForKeyringConvergence(members, untilMs);
	await stopWriters(writers);
	await waitForConvergence(lab, members, false, 'healthy', untilMs);
	const settledMs = Math.round(performance.now() - restartedAtMs);

	const {acknowledged, violations} = await checkWriters(members, writers);
	const problems = [...(await checkBricks(lab, members, settleLimitMs / 4)), ...violations.slice(0, 5)];
	if (problems.length === 0) await issuer.run(['rm', '-rf', `${ROOT}/${directory}`]);
	return {tried, ok: problems.length === 0, problem: problems.join('; '), settledMs, became, acknowledged};
};
