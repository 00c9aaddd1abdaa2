/**
 * Runs one `ProcessTask`: reads it as JSON from standard input, and prints the reply. This is a separate process, so
 * that a stalled disk blocks no thread of hekafsd.
 */
import {readFileSync} from 'node:fs';
import {describeError} from '../../system/errors.ts';
import {blameLosers, type BrickLocation, inspectPaths, scanBrick} from './brick-reader.ts';
import {listBrick, listMirror} from './list-tree.ts';
import type {ProcessTask} from './protocol.ts';

/** How long one `scan` request reads. Each request reports progress, and costs the start of a process. */
const SCAN_LIMIT_MS = 3000;

const runTask = (location: BrickLocation, task: ProcessTask): object => {
	switch (task.kind) {
		case 'scan':
			return scanBrick(location.brick, task, SCAN_LIMIT_MS);
		case 'list':
			return listBrick(location.brick, task.after, SCAN_LIMIT_MS);
		case 'list-mirror':
			return listMirror(location.mirror, task.after, SCAN_LIMIT_MS, task.verifies);
		case 'inspect':
			return {inspections: inspectPaths(location, task.paths)};
		case 'blame':
			blameLosers(location.brick, task);
			return {};
	}
};

try {
	// hekafsd has validated the task.
	const {location, task} = JSON.parse(readFileSync(0, 'utf8')) as {
		location: BrickLocation;
		task: ProcessTask;
	};
	process.stdout.write(JSON.stringify(runTask(location, task)));
} catch (error) {
	process.stderr.write(describeError(error));
	process.exitCode = 1;
}
