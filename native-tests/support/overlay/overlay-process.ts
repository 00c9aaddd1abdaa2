/**
 * Test program that mounts an overlay over a local directory and executes commands from standard input, one JSON value
 * per line: `{"do": "open" | "refuse" | "switch" | "degrade" | "switchTo" | "detach" | "publish" |
 * "repeat" | "stats" | "unmount"}`.
 * Each is answered by one line on standard output. The overlay gets no lease, as with a local backend or while a
 * server is down. Tests that need no control over the gate use a real cluster (backings.ts).
 */
import {readdirSync} from 'node:fs';
import {createInterface} from 'node:readline';
import {RESULT_CLASS_NAMES} from '../../../src/fuse/stats.ts';
import {type ReplayEvent} from '../../../src/overlay/inotify/events.ts';
import {ReplayProcess} from '../../../src/overlay/inotify/child.ts';
import {Gate, type GateState} from '../../../src/membership/gate.ts';
import {type Generation} from '../../../src/membership/ids.ts';
import {type Deadlines} from '../../../src/overlay/deadlines.ts';
import {mountOverlay} from '../../../src/overlay/overlay.ts';
import {systemClock} from '../../../src/system/util/coalescing-clock.ts';
import {TaskRunner} from '../../../src/system/util/tasks.ts';

interface Command {
	readonly do: string;
	readonly generation?: number;
	readonly path?: string;
	readonly acts?: readonly ReplayEvent[];
	readonly texts?: Readonly<Record<string, string>>;
}

const [mountpoint, backing, writeWaitMs = '2000', deadlines = '{}'] = process.argv.slice(2);
if (mountpoint === undefined || backing === undefined)
	throw new Error('usage: MOUNTPOINT BACKING [WRITE-WAIT-MS [DEADLINES]]');

const gate = new Gate();
const leaseTimer = setInterval(() => gate.renew(), 500);
const words: string[] = [];
const problems: string[] = [];
let generation = 1;
let repeater: ReplayProcess | undefined;

const overlay = await mountOverlay({
	tasks: new TaskRunner(systemClock, text => process.stderr.write(`${text}\n`)),
	mountpoint,
	gateBuffer: gate.buffer,
	writeWaitMs: Number(writeWaitMs),
	deadlineMs: 10_000,
	deadlines: JSON.parse(deadlines) as Deadlines,
	onControl: controlCommand => words.push(controlCommand),
	onProblem: problem => problems.push(problem),
});

const setGate = (state: GateState, degraded = false): void => {
	gate.set({state, generation: generation as Generation, epoch: 1, degraded, unhealed: degraded});
	overlay.expectSwitch(state === 'switching');
};

const execute = async (command: Command): Promise<unknown> => {
	switch (command.do) {
		case 'open': {
			setGate('open');
			return;
		}
		case 'degrade': {
			setGate('open', true);
			return;
		}
		case 'refuse': {
			setGate('refusing');
			return;
		}
		case 'switch': {
			setGate('switching');
			return;
		}
		case 'switchTo':
			await overlay.switchTo(command.generation ?? generation, {path: command.path ?? backing});
			generation = command.generation ?? generation;
			return;
		case 'detach': {
			overlay.detach();
			return;
		}
		case 'publish': {
			overlay.publish(command.texts ?? {});
			return;
		}
		case 'repeat':
			repeater ??= new ReplayProcess(mountpoint, pid => overlay.registerReplayProcess(pid));
			return repeater.replay(command.acts ?? []);
		case 'stats':
			return {
				...overlay.stats(),
				words,
				problems,
				descriptors: readdirSync('/proc/self/fd').length,
				inFlightMutations: gate.inFlight,
				absentReplies: overlay
					.opcodeStats()
					.reduce((sum, {results}) => sum + results[RESULT_CLASS_NAMES.indexOf('absent')]!, 0),
			};
		case 'unmount':
			await repeater?.stop();
			await overlay.unmount();
			clearInterval(leaseTimer);
			lines.close();
			return undefined;
		default:
			throw new Error(`unknown command ${command.do}`);
	}
};

const reply = (value: unknown): void => {
	process.stdout.write(`${JSON.stringify({value: value ?? null})}\n`);
};

const lines = createInterface({input: process.stdin});
reply('mounted');
for await (const line of lines) {
	try {
		reply(await execute(JSON.parse(line) as Command));
	} catch (error) {
		process.stdout.write(`${JSON.stringify({error: String(error)})}\n`);
	}
}
await overlay.unmount();
clearInterval(leaseTimer);
