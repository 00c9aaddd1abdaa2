/** With the credential of a grant, has a member run a command, and serves it this machine's terminal, source and editor. */
import {once} from 'node:events';
import {readFileSync, readlinkSync} from 'node:fs';
import {PassThrough} from 'node:stream';
import {type Command} from 'commander';
import {ACCESS_FILE} from '../../deploy/plan/access-file.ts';
import {requireNoAcls, scanSourceEntries} from '../../deploy/plan/apply-scan.ts';
import {readExclusions} from '../../deploy/plan/exclusions.ts';
import {type GrantSession} from '../../grants/client.ts';
import {type Credential, loadCredential} from '../../grants/credential.ts';
import {
	CHUNK_BYTES,
	type CommandRequest,
	type MemberMessage,
	type MemberRequest,
} from '../../grants/deployer/protocol.ts';
import {encodeFile, encodeTree, type HolderEntry} from '../../grants/deployer/source.ts';
import {isGranted} from '../../grants/grant.ts';
import {fullPath} from '../../store/tree/scan.ts';
import {UnpackDirectory} from '../../store/backup/unpack-directory.ts';
import {type ExitCode, getErrorCode, HekafsError} from '../../system/errors.ts';
import {getBaseName} from '../../system/util/byte-path.ts';
import {type CommandContext, type RegisterCommand} from '../context.ts';
import {currentDirectory} from '../path-argument.ts';
import {readContent} from '../plugins/validate.ts';
import {ignoreEvent} from '../terminal.ts';
import {extractSource, isSourceDirectory, readSourceFile} from './apply-source.ts';
import {describeLocalUser} from './author.ts';
import {type DeployFlags, mayRollBack} from './deploy.ts';
import {type PlanFlags} from './diff.ts';
import {decodeDrafts, encodeDrafts, LocalEditor} from './editor.ts';

/** The requests that a member may make for each command, besides questions. */
const REQUESTS: Readonly<Record<string, ReadonlyArray<MemberRequest['kind']>>> = {
	apply: ['is-directory', 'tree', 'file'],
	validate: ['content'],
	edit: ['edit'],
};

/** Yields the lines of a directory or an archive. The content of an excluded file stays on this machine. */
async function* readTree(
	source: string,
	{root, top, exclude, takesAccess, limits}: MemberRequest & {kind: 'tree'},
	signal: AbortSignal,
): AsyncGenerator {
	const exclusions = await readExclusions(exclude, root, top);
	using extracted = isSourceDirectory(source)
		? undefined
		: await extractSource(source, signal, takesAccess, limits, false);
	const directory = extracted?.tree ?? source;
	const {entries, found} = await scanSourceEntries(directory, {top, exclusions}, signal, limits);
	if (takesAccess && extracted === undefined) requireNoAcls({directory, entries});
	yield* encodeTree(
		[...found].map(([path, entry]): HolderEntry => {
			const isNeeded = entries.has(path) || getBaseName(path) === ACCESS_FILE;
			const kind = entry.kind === 'other' || (entry.kind === 'symlink' && !isNeeded) ? 'file' : entry.kind;
			const read = (): Buffer => {
				if (kind === 'symlink') return readlinkSync(fullPath(directory, path), 'buffer');
				return entry.kind === 'file' && isNeeded ? readFileSync(fullPath(directory, path)) : Buffer.alloc(0);
			};
			const isImplied = extracted?.access?.has(path) === false;
			return {...entry, ...extracted?.access?.get(path), path, kind, isImplied, read};
		}),
	);
}

/** Returns the command line for a member of 0.6.0, which rolls back only on request, and lacks `--no-rollback` and `--diff`. */
export const toExplicitArgs = (typed: string[], verb: string, flags: DeployFlags & PlanFlags): string[] => {
	const args = flags.diff === true ? typed.filter(arg => arg !== '--diff') : typed;
	if (mayRollBack(flags)) return args.toSpliced(args.indexOf(verb) + 1, 0, '--rollback-on-failure');
	return flags.rollback === false ? args.filter(arg => arg !== '--no-rollback') : args;
};

/** One command on a member. */
class RemoteCommand {
	readonly #input = new PassThrough();
	readonly #session: GrantSession;
	readonly #command: Command;
	/** Its signal ends the work on this machine. */
	readonly #context: CommandContext;
	readonly #interruption = new AbortController();
	readonly #disconnection = new AbortController();
	#hasStarted = false;
	#editor: LocalEditor | undefined;

	constructor(context: CommandContext, session: GrantSession, command: Command) {
		this.#context = {...context, signal: this.#interruption.signal};
		this.#session = session;
		this.#command = command;
	}

	/** Returns the exit code. An error on this machine ends the command, which has changed nothing while it asks. */
	async run(): Promise<ExitCode> {
		const {out, errStream, outColours, outIsAttended = false, errIsTerminal, width} = this.#context.terminal;
		const request: CommandRequest = {
			args: toExplicitArgs(process.argv.slice(2), this.#command.name(), this.#command.opts()),
			typedArgs: process.argv.slice(2),
			author: describeLocalUser(),
			cwd: currentDirectory(this.#context) ?? '/',
			timeZone: getTimeZone(),
			terminal: {outColours, outIsAttended, errIsTerminal, width},
		};
		this.#input.write(`${JSON.stringify(request)}\n`);
		using _interrupts = ignoreEvent(process, 'SIGINT', name => this.#interrupt(name));
		using _terminations = ignoreEvent(process, 'SIGTERM', name => this.#interrupt(name));
		const {signal} = this.#disconnection;
		let [cause, replying]: [unknown, Promise<void>] = [undefined, Promise.resolve()];
		try {
			for await (const message of this.#session.lines<MemberMessage>(
				'/v1/grant/command',
				this.#input,
				signal,
			))
				if (message.kind === 'exit') return message.code;
				else if (message.kind === 'start') this.#hasStarted = true;
				else if (message.kind === 'close-editor')
					await replying.then(() => this.#closeEditor(message.isSaved));
				else if ('data' in message) {
					const data = Buffer.from(message.data, 'base64');
					if (message.kind === 'out') out(data);
					else errStream.write(data);
				}
				// The member can refuse a source before it has read all of it.
				else
					replying = this.#send(this.#reply(message)).catch((error: unknown) =>
						this.#disconnection.abort(error),
					);
		} catch (error) {
			if (getErrorCode(error) !== 'HEKAFS_PEER_UNREACHABLE') throw error;
			cause = error;
		} finally {
			// An editor stays open.
			this.#interruption.abort();
			await replying;
			this.#closeEditor(false);
		}
		throw new HekafsError(
			'HEKAFS_PEER_UNREACHABLE',
			`the command has not finished on ${this.#session.member}`,
			{
				cause,
				remedy:
					'A change is made completely or not at all. Check `hfs_config log`, or run the command again.',
			},
		);
	}

	/** The member decides what a signal means. A second one disconnects, unless a rollback is to be reported. */
	#interrupt(name: string): void {
		const error = new HekafsError('HEKAFS_INTERNAL', `interrupted by ${name}`);
		if (!this.#hasStarted || (this.#interruption.signal.aborted && !mayRollBack(this.#command.opts())))
			this.#disconnection.abort(error);
		this.#interruption.abort(error);
		this.#input.write(`${name}\n`);
	}

	#closeEditor(isSaved: boolean): void {
		this.#editor?.close(isSaved);
		this.#editor = undefined;
	}

	/** Yields the lines of a reply. The only file that is read is the one that the user has named. */
	async *#reply(request: MemberRequest): AsyncGenerator {
		const [{terminal, signal}, source] = [this.#context, this.#command.args[0]!];
		const isExpected =
			request.kind === 'ask' || REQUESTS[this.#command.name()]?.includes(request.kind) === true;
		const paths = request.kind === 'edit' ? request.drafts.map(({path}) => path) : [];
		if (!isExpected || !paths.every(path => isGranted(this.#session.grant, 'deploy', path)))
			throw new HekafsError('HEKAFS_PEER_INVALID', `${this.#session.member} has sent an unexpected request`, {
				remedy: 'Use the same version of HekaFS as the cluster.',
			});
		switch (request.kind) {
			case 'ask': {
				const answer = await terminal.ask(request.question, signal);
				yield answer === undefined ? false : answer;
				return;
			}
			case 'is-directory':
				yield isSourceDirectory(source);
				return;
			case 'tree':
				yield* readTree(source, request, signal);
				return;
			case 'file': {
				using spool = new UnpackDirectory();
				yield* encodeFile(await readSourceFile(source, spool, request, signal));
				return;
			}
			case 'content':
				yield (await readContent(source)).toString('base64');
				return;
			case 'edit':
				this.#editor ??= new LocalEditor(this.#context);
				yield encodeDrafts(await this.#editor.edit(decodeDrafts(request.drafts), request.bases));
		}
	}

	/** Joins short lines, because each write costs a round trip between the member's processes. */
	async #send(lines: AsyncIterable<unknown>): Promise<void> {
		let text = '';
		for await (const line of lines) {
			text += `${JSON.stringify(line)}\n`;
			if (text.length < CHUNK_BYTES) continue;
			if (!this.#input.write(text)) await once(this.#input, 'drain', this.#context);
			text = '';
		}
		this.#input.write(text);
	}
}

/** A zone that the database lacks, as with TZ=UTC-3, is replaced by one with its present offset. Their signs are inverted. */
const getTimeZone = (): string => {
	const {timeZone} = Intl.DateTimeFormat().resolvedOptions() as {timeZone?: string};
	if (timeZone !== undefined && /^(?!Etc\/Unknown)[A-Z][\w+/-]*$/.test(timeZone)) return timeZone;
	const hours = Math.round(new Date().getTimezoneOffset() / 60);
	return `Etc/GMT${hours < 0 ? '' : '+'}${hours}`;
};

const runOnMember = async (
	context: CommandContext,
	credential: Credential,
	command: Command,
): Promise<ExitCode> => {
	// Loading TLS and HTTP/2 would slow down root's commands.
	const {GrantClient} = await import('../../grants/client.ts');
	using session = await new GrantClient(credential).connect(context.signal);
	return await new RemoteCommand(context, session, command).run();
};

/** Adds `--grant` to a command. On the member, the option has no effect. */
export const addGrantOption =
	(register: RegisterCommand): RegisterCommand =>
	(program, context) => {
		const wrapAction: CommandContext['wrapAction'] = action =>
			context.wrapAction(async (...args) => {
				// Cast: commander passes the command as the last argument.
				const command = args.at(-1) as Command;
				const credential = context.holder
					? undefined
					: loadCredential(command.opts<{grant?: string}>().grant);
				return credential === undefined ? action(...args) : runOnMember(context, credential, command);
			});
		register(program, {...context, wrapAction});
		program.commands
			.at(-1)!
			.option(
				'--grant <file>',
				"use a grant's credential (default: $HEKAFS_GRANT, or the file $HEKAFS_GRANT_FILE)",
			);
	};
