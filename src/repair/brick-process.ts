/** Runs one call of brick-subprocess.ts: reads it as JSON from standard input, and prints the reply. */
import {openSync, readFileSync, writeFileSync} from 'node:fs';
import {O} from '../system/posix/files.ts';
import {serializeError} from '../system/subprocess/launch-protocol.ts';
import type {BrickCall, BrickCallReply, ChunkWriter} from './brick-subprocess.ts';
import * as recovery from './quorum-loss/read-source.ts';
import * as scrub from './scrub/brick-reader.ts';
import * as seedReceiver from './seed/apply-brick.ts';
import * as seedSender from './seed/export-brick.ts';

/** Each write to the FIFO wakes hekafsd. */
const BATCH_BYTES = 1 << 18;

const runCall = async ({name, args, fifo}: BrickCall): Promise<unknown> => {
	const functions: Record<string, unknown> = {...recovery, ...scrub, ...seedReceiver, ...seedSender};
	// The compiler has checked the name and the arguments where the call is made.
	const run = functions[name] as (...values: readonly unknown[]) => unknown;
	if (fifo === undefined) return run(...args);
	const fd = openSync(fifo, O.WRONLY);
	const batch: Buffer[] = [];
	let batchBytes = 0;
	const write: ChunkWriter = (...chunks) => {
		batch.push(...chunks);
		for (const {length} of chunks) batchBytes += length;
		if (batchBytes < BATCH_BYTES) return;
		writeFileSync(fd, Buffer.concat(batch.splice(0)));
		batchBytes = 0;
	};
	const result = await run(write, ...args);
	writeFileSync(fd, Buffer.concat(batch));
	return result;
};

const print = (reply: BrickCallReply): void => void process.stdout.write(JSON.stringify(reply));

runCall(JSON.parse(readFileSync(0, 'utf8')) as BrickCall).then(
	result => print({result}),
	(error: unknown) => print({failure: serializeError(error)}),
);
