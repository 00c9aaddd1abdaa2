/** Runs a command for the holder of a grant, as a subprocess of hekafsd; see `CommandService`. */
import {writeFileSync} from 'node:fs';
import {Writable} from 'node:stream';
import * as z from 'zod';
import {HolderChannel} from '../grants/deployer/channel.ts';
import {
	type CommandRequest,
	commandSchema,
	type CommandSetup,
	type RelayMessage,
} from '../grants/deployer/protocol.ts';
import {confineLine, confineRequest, type UnreadableFiles} from '../grants/deployer/requests.ts';
import {describeError, EXIT, type ExitCode} from '../system/errors.ts';
import {ignoreSystemError} from '../system/posix/errno.ts';
import {escapeControls} from '../system/util/terminal-text.ts';
import {type Holder, type RegisterCommand} from './context.ts';
import {findUnreadable} from './files/private-content.ts';
import {runProgram} from './run-program.ts';
import {type Terminal} from './terminal.ts';

const answerSchema = z.union([z.string().max(1000).nullable(), z.literal(false)]);

const createHolder = (setup: CommandSetup, request: CommandRequest, channel: HolderChannel): Holder => {
	/** One scan serves all lines of a response. */
	let unreadable: UnreadableFiles | undefined;
	return {
		...setup,
		request,
		send: message => channel.send(message),
		ask(question, signal) {
			channel.send(question);
			return async schema => channel.read(schema, signal);
		},
		confineRequest(path, body) {
			if (unreadable !== 'any') unreadable = undefined;
			return confineRequest(setup, path, body);
		},
		confineLine: async (context, path, line) =>
			confineLine(setup, path, line, async () => (unreadable ??= await findUnreadable(context))),
	};
};

const createTerminal = (holder: Holder, channel: HolderChannel): Terminal => {
	const {terminal} = holder.request;
	const errStream = new Writable({
		write(chunk: Buffer, _encoding, done) {
			channel.write('err', chunk);
			done();
		},
	});
	return {
		...terminal,
		outIsTerminal: false,
		out: text => channel.write('out', text),
		err: text => channel.write('err', escapeControls(text, '\n\t')),
		errStream: Object.assign(errStream, {isTTY: terminal.errIsTerminal, columns: terminal.width}),
		async ask(question, signal) {
			const answer = await holder.ask({kind: 'ask', question}, signal)(answerSchema);
			return answer === false ? undefined : answer;
		},
	};
};

const serve = async (
	commands: readonly RegisterCommand[],
	setup: CommandSetup,
	channel: HolderChannel,
): Promise<void> => {
	const end = (code: ExitCode): void => {
		channel.send({kind: 'exit', code});
		channel.whenFlushed(() => process.disconnect!());
	};
	const request = await channel.read(commandSchema).catch((error: unknown) => {
		channel.write('err', `hfs_config: ${describeError(error)}\n`);
		end(EXIT.usage);
	});
	if (request === undefined) return;
	process.env['TZ'] = request.timeZone;
	channel.send({kind: 'start'});
	const holder = createHolder(setup, {...request, args: request.typedArgs ?? request.args}, channel);
	runProgram(commands, {holder, terminal: createTerminal(holder, channel), onEnd: end});
};

/** Waits for the holder's command line, and runs the one of `commands` that it names. */
export const serveHolder = (commands: readonly RegisterCommand[]): void => {
	// hekafsd's own protection from the OOM killer is inherited, and so is its umask.
	ignoreSystemError(() => writeFileSync('/proc/self/oom_score_adj', '500'));
	process.umask(0o022);
	const channel = new HolderChannel(
		// The callback takes the error if hekafsd has gone.
		message => process.send!(message, () => undefined),
		signal => process.kill(process.pid, signal),
	);
	process.on('message', (message: RelayMessage) => {
		if (message.kind === 'setup') void serve(commands, message.setup, channel);
		else channel.receive(message);
	});
};
