/**
 * Runs the commands of holders. Each is an hfs_config of its own, with the code of root's commands, so that no plan can
 * stall hekafsd or use its memory. This service only relays bytes, one chunk at a time in each direction.
 */
import {EventEmitter, on, once} from 'node:events';
import {fileURLToPath} from 'node:url';
import {sanitizeOutput} from '../../deploy/plugins/runners.ts';
import {spawnSandboxed} from '../../system/subprocess/sandbox.ts';
import {pollUntil} from '../../system/util/wait.ts';
import {type GrantContext} from '../endpoints.ts';
import {type Grant} from '../grant.ts';
import {DisclosedError} from '../../system/errors.ts';
import {type RelayMessage, SERVE_ARGUMENT} from './protocol.ts';
import {nodeCommand} from '../../system/subprocess/node-command.ts';

/** Beside the bundle of hekafsd. */
const PROGRAM = fileURLToPath(new URL('hfs-config.js', import.meta.url));
const COMMANDS_PER_GRANT = 4;
/** For the grants that may deploy, and again for the others, so that readers cannot keep a deployment from starting. */
const COMMANDS_MAX = 8;
/** How long a further command waits for its turn. */
const QUEUE = {intervalMs: 100, timeoutMs: 60_000};
/** A pattern of `--exclude` can take any time. The memory is as for a plugin. */
const LIMITS = ['prlimit', '--core=0', '--cpu=300', `--data=${2 ** 30}`, '--', 'nice', '-n', '5'];
const END_WITH_PARENT = ['setpriv', '--pdeathsig', 'TERM', '--'];

export interface CommandServiceOptions {
	readonly mountpoint: string;
	readonly socketPath: string;
	readonly log: (text: string) => void;
}

const mayDeploy = ({deploy}: Grant): boolean => deploy.length > 0;

export class CommandService {
	readonly #options: CommandServiceOptions;
	/** A subprocess can outlive its request. */
	readonly #running = new Set<{readonly grant: Grant}>();

	constructor(options: CommandServiceOptions) {
		this.#options = options;
	}

	/**
	 * Yields the command's output. If the holder disconnects or is revoked, the command gets SIGTERM, on which it still
	 * completes a commit and its rollback.
	 * @throws DisclosedError HEKAFS_BUSY if too many commands keep running.
	 */
	async *run(input: AsyncIterable<Buffer>, {grant, signal}: GrantContext): AsyncGenerator<Uint8Array> {
		const child = await pollUntil(() => {
			signal.throwIfAborted();
			return this.#hasRoom(grant) && this.#start(grant);
		}, QUEUE);
		if (child === false)
			throw new DisclosedError('HEKAFS_BUSY', 'the member is running too many commands of grants', {
				remedy: 'Nothing was changed. Try again later.',
			});
		const {events, output, send, kill} = child;
		const abandon = (): void => {
			events.on('data', () => send({kind: 'next'}));
			send({kind: 'next'});
			kill();
		};
		const forwardInput = async (): Promise<void> => {
			for await (const data of input) {
				send({kind: 'data', data});
				await once(events, 'next', {signal});
			}
		};
		// The end of the response aborts the signal too. A holder that does not read keeps this generator suspended.
		if (signal.aborted) abandon();
		else signal.addEventListener('abort', abandon, {once: true});
		// The input fails only together with the response.
		forwardInput().catch(() => undefined);
		for await (const [data] of output) {
			yield data;
			send({kind: 'next'});
		}
	}

	#hasRoom(grant: Grant): boolean {
		const others = [...this.#running].filter(each => mayDeploy(each.grant) === mayDeploy(grant));
		return (
			others.length < COMMANDS_MAX &&
			others.filter(each => each.grant.id === grant.id).length < COMMANDS_PER_GRANT
		);
	}

	#start(grant: Grant) {
		const {mountpoint, socketPath, log} = this.#options;
		const [entry, events] = [{grant}, new EventEmitter()];
		// Casts: the subprocess sends nothing else.
		const output = on(events, 'data', {close: ['end']}) as AsyncIterable<[Uint8Array]>;
		const {TMPDIR = '/var/tmp'} = process.env;
		const child = spawnSandboxed([...END_WITH_PARENT, ...LIMITS, ...nodeCommand(PROGRAM, SERVE_ARGUMENT)], {
			env: {TMPDIR},
			// Like a supervisor, it has to clean up, also when hekafsd stops.
			isSupervisor: true,
			onMessage(message) {
				const relayed = message as RelayMessage;
				events.emit(relayed.kind, 'data' in relayed ? relayed.data : undefined);
			},
		});
		const send = (message: RelayMessage): void => child.send(message);
		this.#running.add(entry);
		send({kind: 'setup', setup: {grant, mountpoint, socketPath}});
		void child.ended.then(({how, output: text}) => {
			this.#running.delete(entry);
			if (text !== '') log(`a command of the grant ${grant.name} ${how}: ${sanitizeOutput(text)}`);
			events.emit('end');
		});
		return {events, output, send, kill: child.kill};
	}
}
