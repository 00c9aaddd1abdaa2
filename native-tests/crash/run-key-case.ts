/** One crash during a join, a removal or a key rotation: pauses the command, injects the fault, runs the command again, and checks the result. */
import {type NodeUuid} from '../../src/membership/ids.ts';
import {config, ROOT, statusOf} from '../support/cluster.ts';
import {type Host} from '../support/lab-host.ts';
import {waitFor} from '../support/wait-for.ts';
import {type Case, type KeyChange} from './cases.ts';
import {type CrashLab, credentialsOf, PAUSE_DIRECTORY} from './crash-lab.ts';
import {
	checkBricks,
	checkWriters,
	COMMAND_LIMIT_MS,
	type Result,
	settle,
	startWriters,
	stopWriters,
	strike,
	untilPaused,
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

const scenarioOf = async (lab: CrashLab, change: KeyChange): Promise<Scenario> => {
	const [h1, h2, h3] = [lab.host(1), lab.host(2), lab.host(3)];
	switch (change) {
		case 'join-cluster': {
			const token = (await config(h1, 'token')).trim();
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
const untilConverged = async (members: readonly Host[], untilMs: number): Promise<void> => {
	await waitFor(
		() => {
			const all = members.map(credentialsOf);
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
	const {acting, subject, args, members} = await scenarioOf(lab, change);
	const uuid = (await statusOf(subject)).node.uuid as NodeUuid;
	const validKeys = (): string =>
		credentialsOf(acting)
			.keyring.keysOf(uuid)
			.map(key => key.fingerprint)
			.join();
	const before = validKeys();
	const directory = `${change}-${point}-${fault}`;
	const writers = await startWriters(lab, directory);

	const pausing = step.startsWith('admit:') ? issuer : acting;
	await pausing.writeFile(`${PAUSE_DIRECTORY}/at`, `${step}\n`);
	const command = acting.hfs(args, {timeoutMs: COMMAND_LIMIT_MS});
	await untilPaused(pausing, step, command);
	await strike(lab, fault, acting, issuer);
	const upAgainMs = performance.now();
	const untilMs = upAgainMs + settleLimitMs;
	await command;

	await settle(lab, lab.hosts.slice(0, 2), false, 'writable', untilMs);
	// A restarted hekafsd completes or rolls back a rotation without the admin.
	if (change === 'rotate-key') await untilConverged(members, untilMs);
	const became = validKeys() === before ? 'the old keyring' : 'the new keyring';
	await config(acting, ...args);
	await untilConverged(members, untilMs);
	await stopWriters(writers);
	await settle(lab, members, false, 'healthy', untilMs);
	const settledMs = Math.round(performance.now() - upAgainMs);

	const {acknowledged, broken} = await checkWriters(members, writers);
	const problems = [...(await checkBricks(lab, members, settleLimitMs / 4)), ...broken.slice(0, 5)];
	if (problems.length === 0) await issuer.run(['rm', '-rf', `${ROOT}/${directory}`]);
	return {tried, ok: problems.length === 0, problem: problems.join('; '), settledMs, became, acknowledged};
};
